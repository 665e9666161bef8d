//! From a registry's `WWW-Authenticate` challenge to an `Authorization` header: Basic, or a token
//! from the server that it names. <https://distribution.github.io/distribution/spec/auth/token/>

use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue};
use reqwest::RequestBuilder;
use url::Url;

use super::error::{RegistryError, read_body};
use super::retry;
use crate::registries::RegistryAuth;
use crate::registries::go_json::Field;

const TOKEN_RESPONSE_LIMIT: usize = 1 << 20;

/// The parameters of a Bearer challenge, by their names in lower case.
pub type Challenge = HashMap<String, String>;

pub fn bearer_challenge(headers: &HeaderMap) -> Option<Challenge> {
    headers
        .get_all(WWW_AUTHENTICATE)
        .iter()
        .find_map(|value| parse(value.to_str().ok()?))
}

fn parse(header: &str) -> Option<Challenge> {
    let (scheme, mut rest) = header.trim().split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("bearer") {
        return None;
    }
    let mut parameters = Challenge::new();
    while let Some((name, after)) = rest.split_once('=') {
        let mut value = String::new();
        let mut letters = after.trim_start().chars();
        if letters.as_str().starts_with('"') {
            letters.next();
            while let Some(letter) = letters.next().filter(|letter| *letter != '"') {
                value.extend(if letter == '\\' {
                    letters.next()
                } else {
                    Some(letter)
                });
            }
        } else {
            value.extend(letters.by_ref().take_while(|letter| *letter != ','));
        }
        parameters
            .entry(name.trim_matches([' ', '\t', ',']).to_lowercase())
            .or_insert(value);
        rest = letters.as_str();
    }
    Some(parameters)
}

/// The credentials as they are, for a registry that names no token server.
pub fn direct(credentials: &RegistryAuth) -> Option<HeaderValue> {
    match credentials {
        RegistryAuth::Basic { username, password } if !username.is_empty() => {
            header("Basic", &STANDARD.encode(format!("{username}:{password}")))
        }
        RegistryAuth::Bearer { token } => header("Bearer", token),
        _ => None,
    }
}

fn header(scheme: &str, secret: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(format!("{scheme} {secret}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Asks the challenge's server for a token to pull `repository`. A password without a user name is
/// an OAuth refresh token.
pub async fn token(
    client: &reqwest::Client,
    challenge: &Challenge,
    repository: &str,
    credentials: &RegistryAuth,
) -> Result<HeaderValue, RegistryError> {
    let realm = challenge
        .get("realm")
        .and_then(|realm| Url::parse(realm).ok());
    let realm = realm.ok_or_else(|| {
        RegistryError::Other("no realm specified for token auth challenge".to_owned())
    })?;
    let service = challenge
        .get("service")
        .map(|service| ("service", service.as_str()));
    let own_scope = format!("repository:{repository}:pull");
    let scopes: Vec<&str> = challenge
        .get("scope")
        .unwrap_or(&own_scope)
        .split(' ')
        .collect();

    let mut url = realm.clone();
    url.query_pairs_mut()
        .extend_pairs(service)
        .extend_pairs(scopes.iter().map(|scope| ("scope", scope)));
    let get = client.get(url).headers(
        direct(credentials)
            .map(|value| (AUTHORIZATION, value))
            .into_iter()
            .collect(),
    );
    let RegistryAuth::Basic { username, password } = credentials else {
        return fetch(get).await;
    };

    let grant: &[(&str, &str)] = match username.is_empty() {
        true => &[("grant_type", "refresh_token"), ("refresh_token", password)],
        false => &[
            ("grant_type", "password"),
            ("username", username),
            ("password", password),
        ],
    };
    let form = url::form_urlencoded::Serializer::new(String::new())
        .extend_pairs(grant)
        .extend_pairs(service)
        .extend_pairs([("client_id", "keelson"), ("scope", &scopes.join(" "))])
        .finish();
    let post = client
        .post(realm)
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(form);
    if username.is_empty() {
        return fetch(post).await;
    }
    // Docker uses the first way and containerd the second, and some servers know only one.
    match fetch(get).await {
        Err(error) => fetch(post).await.map_err(|_| error),
        token => token,
    }
}

async fn fetch(request: RequestBuilder) -> Result<HeaderValue, RegistryError> {
    let response = retry::send(request, retry::ATTEMPTS).await?;
    if !response.status().is_success() {
        return Err(match RegistryError::of_response(response).await {
            unavailable @ RegistryError::Unavailable(_) => unavailable,
            RegistryError::Unauthorized(why) | RegistryError::Other(why) => refused(&why),
            RegistryError::NotFound => refused("the token server responds with 404 Not Found"),
        });
    }
    let body = read_body(response, TOKEN_RESPONSE_LIMIT).await?;
    let body = keelson_formats::text::decode_lossy(&body);
    let fields =
        Field::document(&body).and_then(|document| document.fields(["access_token", "token"]));
    let token = fields
        .into_iter()
        .flatten()
        .filter_map(|field| field.value::<String>().ok())
        .find(|one| !one.is_empty());
    token
        .and_then(|token| header("Bearer", &token))
        .ok_or_else(|| refused("the token server's response holds no token"))
}

fn refused(why: &str) -> RegistryError {
    RegistryError::Unauthorized(format!("failed to fetch a token: {why}"))
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn a_challenge_gives_back_the_values_that_were_quoted_into_it() {
        assert_eq!(parse("Basic realm=\"r\""), None);
        assert_eq!(
            parse("bearer Realm=http://a/t, service=s").expect("a challenge")["realm"],
            "http://a/t"
        );
        let mut random = StdRng::seed_from_u64(7);
        for _ in 0..2000 {
            let mut text = || -> String {
                let length = random.random_range(0..8);
                (0..length)
                    .filter_map(|_| ['a', '"', '\\', ',', '=', ' ', ':'].choose(&mut random))
                    .collect()
            };
            let (realm, scope) = (text(), text());
            let quoted = |value: &str| value.replace('\\', "\\\\").replace('"', "\\\"");
            let header = format!(
                "Bearer realm=\"{}\", scope=\"{}\"",
                quoted(&realm),
                quoted(&scope)
            );
            assert_eq!(
                parse(&header),
                Some([("realm".to_owned(), realm), ("scope".to_owned(), scope)].into())
            );
        }
    }
}
