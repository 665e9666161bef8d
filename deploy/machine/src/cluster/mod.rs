//! What a machine knows of its cluster: the settings, and the paths, ports and addresses that
//! follow from them.

mod families;
mod followed;
mod layout;
mod marks;
mod names;
pub mod networking;
mod ports;
pub mod ranges;
pub mod servers;
mod settings;

pub use families::{OfFamily, PerFamily};
pub use followed::Followed;
pub use layout::{COMPONENTS, Layout, NAMESPACES, binary, namespace_file};
pub use marks::{Mark, REMOVED};
pub use names::{COMPONENT_NAMES, any_node_name, is_founders_name, node_name};
pub use networking::{Networking, Part};
pub use ports::Ports;
pub use ranges::{Ranges, Route};
pub use servers::Server;
pub use settings::{Cluster, DOMAIN, Flags, Joined, LastGood, Member, Network, Settings, url};
