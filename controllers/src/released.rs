//! What the released options need in order to keep their fields.

use ipnet::IpNet;

/// All values of `--cluster-cidr`, for which the released field has no room. It has no flag of its own.
#[derive(Clone, Debug)]
pub struct ClusterCidrs(pub Vec<IpNet>);

impl clap::Args for ClusterCidrs {
    fn augment_args(flags: clap::Command) -> clap::Command {
        flags
    }

    fn augment_args_for_update(flags: clap::Command) -> clap::Command {
        flags
    }
}

impl clap::FromArgMatches for ClusterCidrs {
    fn from_arg_matches(given: &clap::ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(given.get_many("cluster_cidr").into_iter().flatten().copied().collect()))
    }

    fn update_from_arg_matches(&mut self, given: &clap::ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(given)?;
        Ok(())
    }
}
