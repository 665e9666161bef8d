//! From the claims of a verified token to a user, with upstream's errors
//! (plugin/pkg/authenticator/token/oidc).

use apiserver_registry::user::User;
use apiserver_validation::fields::Fields;
use serde_json::{Value, json};

use super::expression::Expression;
use crate::authentication::CREDENTIAL_ID;

/// One issuer's compiled rules for validating claims and mapping them to a user.
#[derive(Debug, Default)]
pub struct Mapping {
    pub username: Source,
    pub groups: Source,
    pub uid: Source,
    pub extra: Vec<(String, Expression)>,
    pub required_claims: Vec<(String, String)>,
    /// The CEL rules on the claims, each with its error message.
    pub claim_rules: Vec<(Expression, String)>,
    pub user_rules: Vec<(Expression, String)>,
}

/// Where an attribute of the user comes from: a claim, a CEL expression, or nowhere.
#[derive(Debug, Default)]
pub enum Source {
    #[default]
    None,
    Claim {
        name: String,
        prefix: String,
    },
    Expression(Expression),
}

impl Mapping {
    /// Builds the user from verified claims, and checks all claim and user rules. It does not add
    /// `system:authenticated`, which a rule against `system:` groups must not see.
    pub fn user(&self, claims: &Value) -> Result<User, String> {
        let mut user = User {
            name: self.username(claims)?,
            groups: self.groups(claims)?,
            uid: text_of(&self.uid, "uid", claims)?,
            ..User::default()
        };
        if let Some(id) = claims.sub("jti").as_str().filter(|id| !id.is_empty()) {
            user.extra
                .insert(CREDENTIAL_ID.to_owned(), vec![format!("JTI={id}")]);
        }
        for (key, expression) in &self.extra {
            let values = expression.evaluate(claims).and_then(string_list);
            let values =
                values.map_err(|why| format!("error evaluating extra claim expression: {why}"))?;
            if !values.is_empty() {
                user.extra.insert(key.clone(), values);
            }
        }
        for (name, wanted) in &self.required_claims {
            match claims.get(name) {
                None => return Err(format!("required claim {name} not present in ID token")),
                Some(Value::String(found)) if found == wanted => {}
                Some(Value::String(found)) => {
                    return Err(format!(
                        "required claim {name} value does not match. Got = {found}, want = {wanted}"
                    ));
                }
                Some(_) => return Err(format!("parse claim {name}: not a string")),
            }
        }
        check_rules(&self.claim_rules, claims)
            .map_err(|why| format!("error evaluating claim validation expression: {why}"))?;
        let info = json!({ "username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra });
        check_rules(&self.user_rules, &info)
            .map_err(|why| format!("error evaluating user info validation rule: {why}"))?;
        Ok(user)
    }

    /// Returns the user name with its prefix. Fails if it is empty, or is an email address that is
    /// marked as unverified.
    fn username(&self, claims: &Value) -> Result<String, String> {
        let username = text_of(&self.username, "username", claims)?;
        let Source::Claim { name, prefix } = &self.username else {
            let empty = || "empty username via CEL expression is not allowed".to_owned();
            return Some(username)
                .filter(|username| !username.is_empty())
                .ok_or_else(empty);
        };
        match claims.get("email_verified").filter(|_| name == "email") {
            _ if username.is_empty() => Err(format!("the username claim {name:?} is empty")),
            None | Some(Value::Bool(true)) => Ok(format!("{prefix}{username}")),
            Some(Value::Bool(false) | Value::Null) => Err("email not verified".to_owned()),
            Some(_) => Err("parse 'email_verified' claim: not a boolean".to_owned()),
        }
    }

    fn groups(&self, claims: &Value) -> Result<Vec<String>, String> {
        match &self.groups {
            Source::None => Ok(Vec::new()),
            Source::Claim { name, .. }
                if claims.get(name).is_none() && claims.sub("_claim_names").present(name) =>
            {
                Err(format!(
                    "the groups claim {name:?} is a distributed claim, which is not supported"
                ))
            }
            Source::Claim { name, prefix } => {
                let malformed =
                    |_| format!("parse groups claim {name:?}: not a string or a list of strings");
                let groups = string_list(claims.sub(name).clone()).map_err(malformed)?;
                Ok(groups
                    .iter()
                    .map(|group| format!("{prefix}{group}"))
                    .collect())
            }
            Source::Expression(expression) => {
                let groups = expression.evaluate(claims).and_then(string_list);
                groups.map_err(|why| format!("error evaluating group claim expression: {why}"))
            }
        }
    }
}

/// Returns the string that a claim or expression gives, without any prefix. `what` names the
/// attribute in errors.
fn text_of(source: &Source, what: &str, claims: &Value) -> Result<String, String> {
    match source {
        Source::None => Ok(String::new()),
        Source::Claim { name, .. } => match claims.get(name) {
            Some(Value::String(text)) => Ok(text.clone()),
            Some(_) => Err(format!("parse {what} claims {name:?}: not a string")),
            None => Err(format!("parse {what} claims {name:?}: claim not present")),
        },
        Source::Expression(expression) => {
            let failed = |why: String| format!("error evaluating {what} claim expression: {why}");
            match expression.evaluate(claims).map_err(failed)? {
                Value::String(text) => Ok(text),
                _ => Err(failed(format!(
                    "{what} claim expression must return a string"
                ))),
            }
        }
    }
}

/// Converts null, a string or a list of strings to a list, leaving out empty strings.
fn string_list(value: Value) -> Result<Vec<String>, String> {
    let items = match value {
        Value::Null => Vec::new(),
        Value::Array(items) => items,
        single => vec![single],
    };
    let text = |item| match item {
        Value::String(text) => Ok(text),
        _ => Err("expression must return a string or a list of strings".to_owned()),
    };
    items
        .into_iter()
        .filter(|item| item != "")
        .map(text)
        .collect()
}

/// Evaluates CEL rules on `input`, and fails with the message of the first that is not true.
fn check_rules(rules: &[(Expression, String)], input: &Value) -> Result<(), String> {
    for (expression, message) in rules {
        match expression.evaluate(input)? {
            Value::Bool(true) => {}
            Value::Bool(false) => {
                return Err(format!(
                    "validation expression '{}' failed: {message}",
                    expression.text
                ));
            }
            _ => return Err("validation expression must return a boolean".to_owned()),
        }
    }
    Ok(())
}
