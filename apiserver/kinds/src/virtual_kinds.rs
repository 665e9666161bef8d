//! The kinds that are not stored and have no columns: bindings, reviews and metrics. The crate
//! `handlers` serves them.

use apiserver_registry::{Kind, Verb};

pub fn all() -> Vec<Kind> {
    let authentication =
        |kind, resource| Kind::new("authentication.k8s.io", "v1", kind, resource).not_stored();
    let authorization =
        |kind, resource| Kind::new("authorization.k8s.io", "v1", kind, resource).not_stored();
    let mut kinds = vec![
        Kind::new("", "v1", "Binding", "bindings").not_stored(),
        authentication("SelfSubjectReview", "selfsubjectreviews").cluster_scoped(),
        authentication("TokenReview", "tokenreviews").cluster_scoped(),
        authorization("LocalSubjectAccessReview", "localsubjectaccessreviews"),
        authorization("SelfSubjectAccessReview", "selfsubjectaccessreviews").cluster_scoped(),
        authorization("SelfSubjectRulesReview", "selfsubjectrulesreviews").cluster_scoped(),
        authorization("SubjectAccessReview", "subjectaccessreviews").cluster_scoped(),
    ];
    for version in ["v1", "v1beta1"] {
        let metrics = |kind, resource| {
            Kind::new("metrics.k8s.io", version, kind, resource)
                .not_stored()
                .verbs(Verb::GET_LIST)
        };
        kinds.push(
            metrics("NodeMetrics", "nodes")
                .cluster_scoped()
                .storage_prefix("/registry/metrics.k8s.io/nodes/"),
        );
        kinds.push(metrics("PodMetrics", "pods").storage_prefix("/registry/metrics.k8s.io/pods/"));
    }
    kinds
}
