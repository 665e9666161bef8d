//! Where nodes stand. The lines between sites are slow, and a site may lose its line.

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Site {
    Zone(String),
    /// Nodes without a zone are at least told apart by whether they are behind NAT.
    BehindNat,
    Unnamed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    pub site: Site,
    pub is_server: bool,
}

impl Node {
    pub fn new<'a>(
        name: &str,
        label: impl Fn(&str) -> Option<&'a str>,
        is_behind_nat: bool,
    ) -> Node {
        let site = match label(ZONE_LABEL).filter(|zone| !zone.is_empty()) {
            Some(zone) => Site::Zone(zone.to_owned()),
            None if is_behind_nat => Site::BehindNat,
            None => Site::Unnamed,
        };
        Node {
            name: name.to_owned(),
            site,
            is_server: label(SERVER_LABEL).is_some(),
        }
    }
}

/// The nodes that are ready.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ready(pub Vec<Node>);

impl Ready {
    /// Returns `None` for a node that is not ready.
    pub fn site_of(&self, name: &str) -> Option<&Site> {
        self.0
            .iter()
            .find(|node| node.name == name)
            .map(|node| &node.site)
    }

    pub fn contains(&self, name: &str) -> bool {
        self.site_of(name).is_some()
    }

    /// A site with a server is the one that all others can reach, usually by a fast line.
    pub fn is_beside_a_server(&self, name: &str) -> bool {
        self.site_of(name).is_some_and(|site| {
            self.0
                .iter()
                .any(|node| node.is_server && node.site == *site)
        })
    }

    /// Sorts the holders of a blob for the node that fetches it: itself, its site, the servers'
    /// sites, other sites, and the absent.
    pub fn sort_by_distance(&self, from: &Node, holders: &mut [String]) {
        holders.sort_by_cached_key(|name| {
            let site = self.site_of(name);
            (
                *name != from.name,
                site.is_none(),
                site != Some(&from.site),
                !self.is_beside_a_server(name),
            )
        });
    }
}
