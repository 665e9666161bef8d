//! Validates an AuthenticationConfiguration and compiles its expressions, with upstream's errors
//! (k8s.io/apiserver/pkg/apis/apiserver/validation).

use std::collections::HashSet;

use apiserver_validation::{Errors, Path, names};
use keelson_process::identity::Trust;

use super::configuration::{ClaimRule, Configuration, Extra, Issuer, JwtAuthenticator, Prefixed};
use super::expression::{Expression, Variable, selects};
use super::mapping::{Mapping, Source};

const MAX_ISSUERS: usize = 64;
const BOTH_SET_MESSAGE: &str = "claim and expression can't both be set";
const NEITHER_SET_MESSAGE: &str = "claim or expression is required";

/// Validates the configuration, and returns each issuer with its compiled mapping, or all errors in
/// one message.
///
/// `reserved` is the issuer of service account tokens, if known. It is not allowed as an OIDC
/// issuer, which would let those tokens outlive their accounts.
pub fn compile(
    configuration: &Configuration,
    reserved: Option<&str>,
) -> Result<Vec<(Issuer, Mapping)>, String> {
    let (mut errors, root, mut compiled) = (Errors::new(), Path::root("jwt"), Vec::new());
    if configuration.jwt.len() > MAX_ISSUERS {
        errors.too_many(&root, configuration.jwt.len(), MAX_ISSUERS);
    }
    let (mut urls, mut discovery_urls) = (HashSet::new(), HashSet::new());
    for (index, jwt) in configuration.jwt.iter().enumerate().take(MAX_ISSUERS) {
        let (
            path,
            Issuer {
                url, discovery_url, ..
            },
        ) = (root.index(index), &jwt.issuer);
        let issuer_path = path.child("issuer");
        if reserved == Some(url.as_str()) {
            let why = format!("URL must not overlap with disallowed issuers: [{url}]");
            errors.invalid(&issuer_path.child("url"), url.as_str(), why);
        }
        validate_issuer(&jwt.issuer, &issuer_path, &mut errors);
        compiled.push((jwt.issuer.clone(), compile_mapping(jwt, &path, &mut errors)));
        if !urls.insert(url) {
            errors.duplicate(&issuer_path.child("url"), url.as_str());
        }
        if !discovery_url.is_empty() && !discovery_urls.insert(discovery_url) {
            errors.duplicate(&issuer_path.child("discoveryURL"), discovery_url.as_str());
        }
    }
    if configuration
        .anonymous
        .as_ref()
        .is_some_and(|anonymous| !anonymous.enabled && !anonymous.conditions.is_empty())
    {
        let why = "enabled should be set to true when conditions are defined";
        errors.invalid_whole(&Path::root("anonymous").child("conditions"), why);
    }
    let errors: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
    match &errors[..] {
        [] => Ok(compiled),
        [only] => Err(format!("invalid authentication configuration: {only}")),
        several => Err(format!(
            "invalid authentication configuration: [{}]",
            several.join(", ")
        )),
    }
}

/// Validates an issuer's URLs, audiences, CA and egress selector.
fn validate_issuer(issuer: &Issuer, path: &Path, errors: &mut Errors) {
    match issuer.url.as_str() {
        "" => errors.required(&path.child("url"), ""),
        url => validate_https_url(url, &path.child("url"), errors),
    }
    if !issuer.discovery_url.is_empty() {
        let (url, path) = (issuer.discovery_url.as_str(), path.child("discoveryURL"));
        if url.trim_end_matches('/') == issuer.url.trim_end_matches('/') {
            errors.invalid(&path, url, "discoveryURL must be different from URL");
        }
        validate_https_url(url, &path, errors);
    }
    validate_audiences(issuer, path, errors);
    let trust = Trust {
        ca: issuer.certificate_authority.clone().into_bytes(),
        anybody: false,
    };
    if !trust.ca.is_empty() && trust.client_config(None).is_err() {
        let why = "data does not contain any valid RSA or ECDSA certificates";
        errors.invalid(&path.child("certificateAuthority"), "<omitted>", why);
    }
    let why = match issuer.egress_selector_type.as_str() {
        "" | "controlplane" => return,
        "cluster" => {
            "there is no egress selector: the issuer is reached from the API server's own network"
        }
        _ => "egress selector must be either controlplane or cluster",
    };
    errors.invalid(
        &path.child("egressSelectorType"),
        issuer.egress_selector_type.as_str(),
        why,
    );
}

/// Requires an `https` URL without credentials, query or fragment.
fn validate_https_url(text: &str, path: &Path, errors: &mut Errors) {
    let url = match url::Url::parse(text) {
        Ok(url) => url,
        Err(url::ParseError::RelativeUrlWithoutBase) => {
            return errors.invalid(path, text, "URL scheme must be https");
        }
        Err(error) => return errors.invalid(path, text, error.to_string()),
    };
    for (is_wrong, why) in [
        (url.scheme() != "https", "URL scheme must be https"),
        (
            !url.username().is_empty() || url.password().is_some(),
            "URL must not contain a username or password",
        ),
        (
            url.query().is_some_and(|query| !query.is_empty()),
            "URL must not contain a query",
        ),
        (
            url.fragment().is_some_and(|fragment| !fragment.is_empty()),
            "URL must not contain a fragment",
        ),
    ] {
        if is_wrong {
            errors.invalid(path, text, why);
        }
    }
}

/// Requires at least one audience, none empty or repeated, and an `audienceMatchPolicy` that suits
/// their number.
fn validate_audiences(issuer: &Issuer, path: &Path, errors: &mut Errors) {
    let (list, mut seen) = (path.child("audiences"), HashSet::new());
    for (index, audience) in issuer.audiences.iter().enumerate() {
        if audience.is_empty() {
            errors.required(&list.index(index), "");
        }
        if !seen.insert(audience) {
            errors.duplicate(&list.index(index), audience.as_str());
        }
    }
    let why = match (
        issuer.audiences.len(),
        issuer.audience_match_policy.as_str(),
    ) {
        (0, _) => return errors.required(&list, format!("at least one {list} is required")),
        (_, "MatchAny") | (1, "") => return,
        (1, _) => "audienceMatchPolicy must be empty or MatchAny for single audience",
        _ => "audienceMatchPolicy must be MatchAny for multiple audiences",
    };
    errors.invalid(
        &path.child("audienceMatchPolicy"),
        issuer.audience_match_policy.as_str(),
        why,
    );
}

/// Validates and compiles one issuer's claim mappings, claim rules and user rules.
fn compile_mapping(jwt: &JwtAuthenticator, path: &Path, errors: &mut Errors) -> Mapping {
    let mut mapping = Mapping::default();
    compile_claim_rules(
        &jwt.claim_validation_rules,
        &path.child("claimValidationRules"),
        &mut mapping,
        errors,
    );

    let (given, mappings) = (&jwt.claim_mappings, path.child("claimMappings"));
    let username = mappings.child("username");
    if given.username.claim.is_empty() && given.username.expression.is_empty() {
        errors.required(&username, NEITHER_SET_MESSAGE);
    }
    mapping.username = compile_source(&given.username, &username, errors);
    mapping.groups = compile_source(&given.groups, &mappings.child("groups"), errors);
    let (claim, expression) = (given.uid.claim.clone(), given.uid.expression.clone());
    let uid = Prefixed {
        prefix: expression.is_empty().then(String::new),
        claim,
        expression,
    };
    mapping.uid = compile_source(&uid, &mappings.child("uid"), errors);
    mapping.extra = compile_extra(&given.extra, &mappings.child("extra"), errors);

    let rule_expressions = jwt
        .claim_validation_rules
        .iter()
        .map(|rule| &rule.expression);
    let extra_expressions = given.extra.iter().map(|extra| &extra.value_expression);
    let mut all = rule_expressions
        .chain(extra_expressions)
        .chain([&given.username.expression]);
    if selects(&given.username.expression, "email")
        && !all.any(|text| selects(text, "email_verified"))
    {
        let why = "claims.email_verified must be used in claimMappings.username.expression or \
            claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used in \
            claimMappings.username.expression";
        errors.invalid(
            &username.child("expression"),
            given.username.expression.as_str(),
            why,
        );
    }

    let (rules, mut seen) = (path.child("userValidationRules"), HashSet::new());
    for (index, given) in jwt.user_validation_rules.iter().enumerate() {
        let compiled = compile_rule(
            &given.expression,
            Variable::User,
            &rules.index(index),
            &mut seen,
            errors,
        );
        mapping
            .user_rules
            .extend(compiled.map(|expression| (expression, given.message.clone())));
    }
    mapping
}

/// Validates `claimValidationRules`, and adds them to `mapping`.
fn compile_claim_rules(
    rules: &[ClaimRule],
    path: &Path,
    mapping: &mut Mapping,
    errors: &mut Errors,
) {
    let (mut claims, mut expressions) = (HashSet::new(), HashSet::new());
    for (index, given) in rules.iter().enumerate() {
        let path = path.index(index);
        match (given.claim.as_str(), given.expression.as_str()) {
            ("", "") => errors.required(&path, NEITHER_SET_MESSAGE),
            (claim, "") => {
                if !given.message.is_empty() {
                    let why = "may not be specified when claim is set";
                    errors.invalid(&path.child("message"), given.message.as_str(), why);
                }
                if !claims.insert(claim) {
                    errors.duplicate(&path.child("claim"), claim);
                }
                mapping
                    .required_claims
                    .push((claim.to_owned(), given.required_value.clone()));
            }
            ("", text) => {
                if !given.required_value.is_empty() {
                    let why = "may not be specified when expression is set";
                    errors.invalid(
                        &path.child("requiredValue"),
                        given.required_value.as_str(),
                        why,
                    );
                }
                let compiled =
                    compile_rule(text, Variable::Claims, &path, &mut expressions, errors);
                mapping
                    .claim_rules
                    .extend(compiled.map(|expression| (expression, given.message.clone())));
            }
            (claim, _) => errors.invalid(&path, claim, BOTH_SET_MESSAGE),
        }
    }
}

/// Compiles the CEL expression of a validation rule, which must be boolean and not repeat one in
/// `seen`.
fn compile_rule<'a>(
    text: &'a str,
    variable: Variable,
    path: &Path,
    seen: &mut HashSet<&'a str>,
    errors: &mut Errors,
) -> Option<Expression> {
    let path = path.child("expression");
    if !text.is_empty() && !seen.insert(text) {
        errors.duplicate(&path, text);
        return None;
    }
    let expression = compile_expression(text, variable, &path, errors)?;
    if !expression.may_be_bool() {
        errors.invalid(&path, text, "must evaluate to bool");
    }
    Some(expression)
}

/// Compiles a required CEL expression. On failure it adds to `errors` and returns `None`.
fn compile_expression(
    text: &str,
    variable: Variable,
    path: &Path,
    errors: &mut Errors,
) -> Option<Expression> {
    if text.is_empty() {
        errors.required(path, "");
        return None;
    }
    Expression::compile(text, variable)
        .map_err(|why| errors.invalid(path, text, why))
        .ok()
}

/// Compiles the source of a user attribute, which may be a claim with a prefix or an expression,
/// but not both.
fn compile_source(given: &Prefixed, path: &Path, errors: &mut Errors) -> Source {
    match (
        given.claim.as_str(),
        given.expression.as_str(),
        given.prefix.as_deref(),
    ) {
        ("", "", _) => {}
        (name, "", Some(prefix)) => {
            return Source::Claim {
                name: name.to_owned(),
                prefix: prefix.to_owned(),
            };
        }
        (_, "", None) => {
            let why = "prefix is required when claim is set. It can be set to an empty string to disable prefixing";
            errors.required(&path.child("prefix"), why);
        }
        ("", _, Some(prefix)) => {
            errors.invalid(
                &path.child("prefix"),
                prefix,
                "may not be specified when expression is set",
            );
        }
        ("", text, None) => {
            let compiled =
                compile_expression(text, Variable::Claims, &path.child("expression"), errors);
            return compiled.map_or(Source::None, Source::Expression);
        }
        _ => errors.invalid(path, "", BOTH_SET_MESSAGE),
    }
    Source::None
}

/// Validates the keys of the `extra` mappings, and compiles their expressions.
fn compile_extra(given: &[Extra], path: &Path, errors: &mut Errors) -> Vec<(String, Expression)> {
    let (mut compiled, mut seen) = (Vec::new(), HashSet::new());
    for (
        index,
        Extra {
            key,
            value_expression,
        },
    ) in given.iter().enumerate()
    {
        let path = path.index(index);
        let (key, key_path) = (key.as_str(), path.child("key"));
        names::domain_prefixed_path(key, &key_path, errors);
        if key != key.to_lowercase() {
            errors.invalid(&key_path, key, "must be lowercase");
        }
        let domain = format!(".{}", key.split_once('/').unwrap_or_default().0);
        if domain.ends_with(".k8s.io") || domain.ends_with(".kubernetes.io") {
            errors.invalid(
                &key_path,
                key,
                "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use",
            );
        }
        if !seen.insert(key) {
            errors.duplicate(&key_path, key);
        }
        let value = compile_expression(
            value_expression,
            Variable::Claims,
            &path.child("valueExpression"),
            errors,
        );
        compiled.extend(value.map(|value| (key.to_owned(), value)));
    }
    compiled
}
