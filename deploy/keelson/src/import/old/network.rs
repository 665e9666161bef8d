//! Removes the links and rules of the old cluster, which would send Keelson's traffic to pods that
//! are gone.

use std::path::Path;

use keelson_machine::host;
use keelson_machine::host::network;
use keelson_terminal::Result;

use super::run;

const LINKS: [&str; 6] = [
    "cni0",
    "flannel.1",
    "flannel-v6.1",
    "flannel-wg",
    "flannel-wg-v6",
    "kube-ipvs0",
];
/// The chains of the kubelet, kube-proxy, kube-router, Flannel and the CNI plugins begin so.
const CHAINS: [&str; 3] = ["KUBE-", "FLANNEL-", "CNI-"];
const TOOLS: [&str; 4] = [
    "iptables-nft",
    "ip6tables-nft",
    "iptables-legacy",
    "ip6tables-legacy",
];

/// `k3s` is its data directory, which has the tools for a machine without them.
pub async fn remove(k3s: Option<&Path>) -> Result<()> {
    network::remove_links(&LINKS).await?;
    // kube-proxy has switched this on, and one of the rules below keeps neighbors from using it.
    host::forwarding::stop_routing_loopback()?;
    let bundled = |name: &str| {
        Some(k3s?.join("data/current/bin/aux").join(name)).filter(|path| path.exists())
    };
    for tool in TOOLS {
        let found = ["save", "restore"]
            .map(|verb| format!("{tool}-{verb}"))
            .map(|it| host::find(&it).or_else(|| bundled(&it)));
        let [Some(save), Some(restore)] = found else {
            continue;
        };
        // It fails if the kernel lacks this kind of tables, which then have no rules.
        let script = removal(&run(save, [""; 0], None).unwrap_or_default());
        if !script.is_empty() {
            run(restore, ["--noflush"], Some(script.as_bytes()))?;
        }
    }
    // kube-proxy has these tables only in its mode nftables.
    for (nft, family) in host::find("nft")
        .iter()
        .flat_map(|nft| [(nft, "ip"), (nft, "ip6")])
    {
        run(
            nft,
            [format!(
                "add table {family} kube-proxy; delete table {family} kube-proxy"
            )],
            None,
        )?;
    }
    Ok(())
}

/// Returns the input for `iptables-restore --noflush` that deletes the old cluster's chains and the
/// jumps to them. The rules of others are not written again, so none is lost that Docker or a
/// firewall adds meanwhile.
fn removal(saved: &str) -> String {
    let is_old = |chain: &str| CHAINS.iter().any(|start| chain.starts_with(start));
    let mut script = String::new();
    for table in saved
        .split("\n*")
        .map(|table| table.trim_start_matches('*'))
    {
        let chains = table
            .lines()
            .filter_map(|line| line.strip_prefix(':')?.split(' ').next());
        let chains = Vec::from_iter(chains.filter(|chain| is_old(chain)));
        if chains.is_empty() {
            continue;
        }
        let mut lines = vec![format!("*{}", table.lines().next().unwrap_or_default())];
        // To declare a chain empties it.
        lines.extend(chains.iter().map(|chain| format!(":{chain} - [0:0]")));
        for rule in table
            .lines()
            .filter_map(|line| line.strip_prefix("-A "))
            .filter(|rule| !is_old(rule))
        {
            let words = Vec::from_iter(rule.split(' '));
            if words
                .windows(2)
                .any(|pair| matches!(pair[0], "-j" | "-g") && is_old(pair[1]))
            {
                lines.push(format!("-D {rule}"));
            }
        }
        lines.extend(chains.iter().map(|chain| format!("-X {chain}")));
        script += &format!("{}\nCOMMIT\n", lines.join("\n"));
    }
    script
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_old_chains_and_the_jumps_to_them_are_deleted() {
        let saved = "# Generated\n*filter\n:INPUT DROP [0:0]\n-A INPUT -j ACCEPT\nCOMMIT\n*nat\n:DOCKER - [0:0]\n:KUBE-A - [1:2]\n\
            -A OUTPUT -m comment --comment \"service portals\" -j KUBE-A\n-A OUTPUT -j DOCKER\n-A KUBE-A -j KUBE-A\nCOMMIT\n";
        let expected = "*nat\n:KUBE-A - [0:0]\n-D OUTPUT -m comment --comment \"service portals\" -j KUBE-A\n-X KUBE-A\nCOMMIT\n";
        assert_eq!(removal(saved), expected);
        assert_eq!(removal(""), "");
    }
}
