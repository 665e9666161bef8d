//! Opens the ports that the table needs, unless a Service or a pod is to have them.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use keelson_routing::published::{self, OPEN};

use super::Context;
use super::sockets::Sockets;
use crate::serve::listener::Listener;

#[derive(Default)]
pub struct Ports {
    open: HashMap<u16, Listener>,
    /// None before the first sync.
    last: Option<published::Ports>,
}

impl Ports {
    /// Returns the state of each wanted port, and false if one is to be tried again.
    ///
    /// Whoever had a port first keeps it, so no tenant can take one from the gateway. The exception is a cluster whose
    /// administrator has installed another controller: that one gets the ports that it asks for.
    pub fn sync(
        &mut self,
        context: &Context,
        sockets: &mut Sockets,
        wanted: &HashSet<u16>,
        rivals: &HashMap<u16, String>,
        reported: &published::Ports,
        has_other_controller: bool,
    ) -> (published::Ports, bool) {
        self.open.retain(|port, _| wanted.contains(port));
        // After a restart, the Node still says what this gateway had.
        let before = self.last.as_ref().unwrap_or(reported);
        let (mut states, mut are_settled) = (published::Ports::new(), true);
        for &port in wanted {
            let had_it = before.get(&port).is_some_and(|state| state == OPEN);
            let state = if let Some(rival) = rivals.get(&port).filter(|_| !had_it || has_other_controller) {
                self.open.remove(&port);
                format!("it is left to {rival}")
            } else if let Entry::Vacant(closed) = self.open.entry(port) {
                let opened = match sockets.take(context.options.bind_address, port) {
                    Some(socket) => Listener::on(&context.server, &context.runtime, socket, port),
                    None => Listener::open(&context.server, &context.runtime, context.options.bind_address, port),
                };
                match opened {
                    Ok(listener) => {
                        tracing::info!(address = %listener.address, "listening");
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
                tracing::warn!(port, reason = state, "a port is not open");
            }
            states.insert(port, state);
        }
        if self.last.as_ref() != Some(&states) {
            sockets.keep(self.open.values());
        }
        self.last = Some(states.clone());
        (states, are_settled)
    }
}
