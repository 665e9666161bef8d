//! Decides by the client's address, password and sign-on whether a request may pass, as nginx's
//! access phase does.

use http::request::Parts;
use http::{Response, StatusCode, header};
use keelson_grpc::observation::response::Reason;
use keelson_routing::rule::BasicAuth;

use super::asked::Asked;
use super::download::Content;
use super::failure::{Failure, LONG_REDIRECT, MISCONFIGURED};
use super::identity::Identity;
use super::peer::Record;
use super::replies::{redirect, text};
use super::routing::Routed;
use super::{headers, sign_on};

/// Returns true if the rule takes credentials, which [`check_credentials`] must then check.
pub fn check_address(asked: &Asked<'_>, routed: &Routed) -> Result<bool, Failure> {
    let (settings, middleware) = (&routed.rule.settings, routed.middleware());
    let takes_credentials = settings.basic_auth.is_some() || middleware.sign_on.is_some();
    // Unlike in nginx, no credentials make up for a denied address.
    let is_denied = || {
        settings
            .denied
            .iter()
            .any(|range| range.contains(&asked.client.address))
    };
    if headers::is_allowed(settings, asked.client.address)
        || (middleware.is_satisfied_by_any && takes_credentials && !is_denied())
    {
        return Ok(takes_credentials);
    }
    Err(
        Failure::new(StatusCode::FORBIDDEN, "this address is not allowed")
            .because(Reason::AddressNotAllowed),
    )
}

/// Returns the response for a client that may not pass. What is learned about the client goes into
/// `identity`.
pub async fn check_credentials(
    asked: &Asked<'_>,
    routed: &Routed,
    request: &Parts,
    identity: &mut Identity,
    record: &mut Record,
) -> Result<Option<Response<Content>>, Failure> {
    let (settings, middleware) = (&routed.rule.settings, routed.middleware());
    let any = middleware.is_satisfied_by_any;
    let is_address_enough =
        any && settings.allowed.is_some() && headers::is_allowed(settings, asked.client.address);
    // A snippet may tell the backend the user, also of a client that needs no password.
    if let Some(auth) = settings
        .basic_auth
        .as_ref()
        .filter(|_| !is_address_enough || middleware.snippet.is_some())
    {
        identity.user = check_password(auth, asked, request).await?;
    }
    if is_address_enough || (any && identity.user.is_some()) {
        return Ok(None);
    }
    let lacks_password = settings
        .basic_auth
        .as_ref()
        .filter(|_| identity.user.is_none());
    if let Some(wanted) = middleware
        .sign_on
        .as_ref()
        .filter(|_| any || lacks_password.is_none())
    {
        let (server, variables) = (
            routed.sign_on.as_ref().ok_or(MISCONFIGURED)?,
            identity.variables(asked, routed, request),
        );
        identity.sign_on = Some(Box::new(
            sign_on::ask(wanted, server, &variables, asked.client, record).await?,
        ));
    }
    let status = match (&identity.sign_on, lacks_password) {
        (Some(reply), _) if reply.status.is_success() => return Ok(None),
        (None, None) => return Ok(None),
        (Some(reply), None) => reply.status,
        (_, Some(_)) => StatusCode::UNAUTHORIZED,
    };
    let sign_in = middleware
        .sign_on
        .as_ref()
        .and_then(|it| it.sign_in.as_ref());
    let mut response = match sign_in.filter(|_| status == StatusCode::UNAUTHORIZED) {
        Some(url) => redirect(
            StatusCode::FOUND,
            url.expand(&identity.variables(asked, routed, request))
                .ok_or(LONG_REDIRECT)?,
        )?,
        None => text(status, format!("{status}\n")),
    };
    let of_server = identity
        .sign_on
        .iter()
        .flat_map(|reply| reply.headers.get_all(header::WWW_AUTHENTICATE));
    for challenge in lacks_password
        .map(|auth| &auth.challenge)
        .into_iter()
        .chain(of_server)
    {
        response
            .headers_mut()
            .append(header::WWW_AUTHENTICATE, challenge.clone());
    }
    Ok(Some(response))
}

/// Returns the user, if the request has that user's password.
async fn check_password(
    auth: &BasicAuth,
    asked: &Asked<'_>,
    request: &Parts,
) -> Result<Option<String>, Failure> {
    let server = &asked.peer.server;
    let users = server
        .secrets
        .load()
        .users
        .get(&auth.secret)
        .cloned()
        .ok_or(MISCONFIGURED)?;
    let admitted = users
        .admit(
            request.headers.get(header::AUTHORIZATION),
            &server.hashing,
            &auth.secret.namespace,
        )
        .await;
    admitted.ok_or(Failure::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "too many passwords wait to be checked",
    ))
}
