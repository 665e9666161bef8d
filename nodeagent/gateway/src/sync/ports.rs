//! Opens the ports that the table needs, unless a Service or a pod is to have them.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::io;

use keelson_routing::forward::{ListenerPort, Transport};
use keelson_routing::published::{AllPorts, LEFT_TO, OPEN};

use super::Context;
use super::sockets::Sockets;
use crate::serve::listener::Listener;
use crate::serve::udp;

#[derive(Default)]
pub struct Ports {
    open: HashMap<ListenerPort, Open>,
    /// None before the first sync.
    last: Option<AllPorts>,
}

enum Open {
    Tcp(Listener),
    Udp(udp::Listener),
}

impl Open {
    fn new(
        context: &Context,
        sockets: &mut Sockets,
        (transport, port): ListenerPort,
    ) -> io::Result<Open> {
        let (server, runtime, address) = (
            &context.server,
            &context.runtime,
            context.options.bind_address,
        );
        let open = match transport {
            Transport::Udp => Open::Udp(udp::Listener::open(server, runtime, address, port)?),
            Transport::Tcp => Open::Tcp(match sockets.take(address, port) {
                Some(socket) => Listener::on(server, runtime, socket, port)?,
                None => Listener::open(server, runtime, address, port)?,
            }),
        };
        let (Open::Tcp(Listener { address, .. }) | Open::Udp(udp::Listener { address, .. })) =
            &open;
        tracing::info!(%address, protocol = transport.name(), "listening");
        Ok(open)
    }
}

impl Ports {
    /// Returns the state of each wanted port, and false if one is to be tried again.
    ///
    /// Whoever had a port first keeps it, so no tenant can take one from the gateway. The exception
    /// is a cluster whose administrator has installed another controller: that one gets the ports
    /// that it asks for.
    pub fn sync(
        &mut self,
        context: &Context,
        sockets: &mut Sockets,
        wanted: &HashSet<ListenerPort>,
        rivals: &HashMap<ListenerPort, String>,
        reported: &AllPorts,
        has_other_controller: bool,
    ) -> (AllPorts, bool) {
        self.open.retain(|port, _| wanted.contains(port));
        // After a restart, the Node still says what this gateway had.
        let before = self.last.as_ref().unwrap_or(reported);
        let (mut states, mut are_settled) = (AllPorts::new(), true);
        for &port in wanted {
            let had_it = before.get(&port).is_some_and(|state| state == OPEN);
            let state = if let Some(rival) = rivals
                .get(&port)
                .filter(|_| !had_it || has_other_controller)
            {
                self.open.remove(&port);
                format!("{LEFT_TO} {rival}")
            } else if let Entry::Vacant(closed) = self.open.entry(port) {
                match Open::new(context, sockets, port) {
                    Ok(listener) => {
                        closed.insert(listener);
                        OPEN.to_owned()
                    }
                    Err(error) => {
                        are_settled = false;
                        error.to_string()
                    }
                }
            } else {
                OPEN.to_owned()
            };
            if state != OPEN && before.get(&port) != Some(&state) {
                tracing::warn!(
                    port = port.1,
                    protocol = port.0.name(),
                    reason = state,
                    "a port is not open"
                );
            }
            states.insert(port, state);
        }
        if self.last.as_ref() != Some(&states) {
            // UDP has no connections that could wait for the next process.
            sockets.keep(self.open.values().filter_map(|open| {
                if let Open::Tcp(it) = open {
                    Some(it)
                } else {
                    None
                }
            }));
        }
        self.last = Some(states.clone());
        (states, are_settled)
    }
}
