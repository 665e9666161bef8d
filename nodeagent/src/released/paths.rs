//! The modules under which releases offer what the agent's parts define.

/// The pods of this node, one actor each.
pub mod pods {
    #[doc(hidden)]
    pub use nodeagent_pods::message as mail;
    pub use nodeagent_pods::retry::backoff;
    pub use nodeagent_pods::{
        actor, admission, allocation, cgroups, deadline, dispatcher, dns, execute, farewell, hooks, link, memory,
        message, observation, plan, qos, references, security, state_file, static_pods, status, status_patch,
    };
    pub use nodeagent_resources::events;

    #[doc(hidden)]
    pub use crate::released::spec;
}

/// Images, sandboxes and containers, through containerd.
pub mod runtime {
    pub use nodeagent_runtime::*;
}
