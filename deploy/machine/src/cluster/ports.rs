//! The ports of a cluster, which follow from its slot: upstream's well-known ones for the first
//! cluster of a machine, and a block of a hundred for each further one.

/// The ports of one cluster on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    pub api: u16,
    pub api_grpc: u16,
    /// Where other machines join.
    pub join: u16,
    /// Where workers renew their certificates.
    pub certificates: u16,
    pub controllers: u16,
    pub scheduler: u16,
    /// The client port of the first store member. The other members' ports follow it.
    pub store_client: u16,
    pub store_peer: u16,
    pub store_health: u16,
    /// The port of the first node. With network namespaces, every node uses the same port.
    pub node: u16,
    pub node_health: u16,
    pub proxy_health: u16,
    pub gateway_health: u16,
    pub tunnel_health: u16,
}

impl Ports {
    pub fn of(slot: u8) -> Ports {
        let port = |usual, offset| Ports::in_slot(slot, usual, offset);
        Ports {
            api: port(6443, 0),
            api_grpc: port(6444, 1),
            join: port(6445, 4),
            certificates: port(6446, 5),
            controllers: port(10257, 2),
            scheduler: port(10259, 3),
            store_client: port(2379, 10),
            store_peer: port(2479, 30),
            store_health: port(2579, 50),
            node: port(10250, 70),
            node_health: port(10248, 71),
            proxy_health: port(10256, 72),
            gateway_health: port(10253, 73),
            tunnel_health: port(10252, 74),
        }
    }

    /// The port that slot 0 has, or else the one at this offset in the slot's block.
    pub fn in_slot(slot: u8, usual: u16, offset: u16) -> u16 {
        if slot == 0 {
            usual
        } else {
            21_000 + u16::from(slot) * 100 + offset
        }
    }

    pub fn of_server(&self) -> Vec<u16> {
        vec![
            self.api,
            self.api_grpc,
            self.controllers,
            self.scheduler,
            self.store_client,
            self.store_peer,
        ]
    }

    pub fn of_node(&self) -> Vec<u16> {
        vec![
            self.node,
            self.node_health,
            self.proxy_health,
            self.gateway_health,
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_side_by_side_share_no_port() {
        let ports_of = |slot| {
            let ports = Ports::of(slot);
            let members = |first| (first..first + 9).collect::<Vec<u16>>();
            let mut all = vec![
                ports.api,
                ports.api_grpc,
                ports.join,
                ports.controllers,
                ports.scheduler,
            ];
            all.extend([
                ports.certificates,
                ports.node,
                ports.node_health,
                ports.proxy_health,
                ports.gateway_health,
            ]);
            all.push(ports.tunnel_health);
            for first in [ports.store_client, ports.store_peer, ports.store_health] {
                all.extend(members(first));
            }
            all
        };
        let mut all: Vec<u16> = (0..64).flat_map(ports_of).collect();
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count);
    }
}
