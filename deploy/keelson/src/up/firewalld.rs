//! A firewall that nobody else may open: what its owner has to type.

use std::process::Command;

use ipnet::IpNet;
use keelson_nftables::{Family, dump};

/// Nothing where no such firewall stands in the way of these networks.
pub fn advice(networks: &[IpNet]) -> Option<String> {
    let tables = dump::tables(Family::Inet).unwrap_or_default();
    if !tables.iter().any(|table| table == "firewalld") {
        return None;
    }
    let is_trusted = |network: &IpNet| {
        let query = format!("--query-source={network}");
        let response = Command::new("firewall-cmd").args(["--zone=trusted", &query]).output();
        response.is_ok_and(|response| response.status.success())
    };
    let missing: Vec<&IpNet> = networks.iter().filter(|network| !is_trusted(network)).collect();
    (!missing.is_empty()).then(|| words(&missing))
}

fn words(networks: &[&IpNet]) -> String {
    let sources: String = networks.iter().map(|network| format!(" --add-source={network}")).collect();
    format!(
        "firewalld keeps pods from each other and from the world. Let them through:\n\n    \
         firewall-cmd --permanent --zone=trusted{sources}\n    firewall-cmd --reload\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_names_every_network() {
        let networks: [IpNet; 2] = ["10.244.0.0/16", "172.29.1.0/24"].map(|text| text.parse().expect("a network"));
        let words = words(&networks.iter().collect::<Vec<_>>());
        assert!(words.contains("--zone=trusted --add-source=10.244.0.0/16 --add-source=172.29.1.0/24\n"), "{words}");
    }
}
