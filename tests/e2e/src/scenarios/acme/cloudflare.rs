//! A mock of the four calls of Cloudflare's API that ACME needs, after its documentation. Knot
//! serves what it is given.

use keelson_harness::Result;
use serde_json::{Value, json};

use super::knot;
use super::messages::{Request, Response};

pub const PREFIX: &str = "/client/v4";
pub const TOKEN: &str = "token-of-the-test";
const ZONE: &str = "cloud.test";
const ZONE_ID: &str = "0123456789abcdef0123456789abcdef";

#[derive(Default)]
pub struct Cloudflare {
    pub records: Vec<Value>,
    pub created: usize,
}

fn success(result: Value) -> Response {
    Response::json(
        200,
        &json!({ "success": true, "errors": [], "messages": [], "result": result }),
    )
}

fn error(status: u16, code: u32, message: &str) -> Response {
    let errors = json!([{ "code": code, "message": message }]);
    Response::json(
        status,
        &json!({ "success": false, "errors": errors, "messages": [], "result": null }),
    )
}

fn text<'a>(record: &'a Value, field: &str) -> &'a str {
    record[field].as_str().unwrap_or_default()
}

impl Cloudflare {
    pub fn respond(&mut self, request: &Request) -> Result<Response> {
        let authorization = request.header("authorization").unwrap_or_default();
        if authorization != format!("Bearer {TOKEN}") {
            // The real one does not quote it. A proxy on the way might.
            return Ok(error(
                403,
                9109,
                &format!("Invalid access token in {authorization}"),
            ));
        }
        let target = &request.target[PREFIX.len()..];
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut filters = query.split('&').filter_map(|pair| pair.split_once('='));
        match (
            &*request.method,
            &Vec::from_iter(path.split('/').skip(1))[..],
        ) {
            ("GET", ["zones"]) => {
                let zone = json!({ "id": ZONE_ID, "name": ZONE, "status": "active", "name_servers": ["localhost"] });
                Ok(success(
                    filters
                        .all(|filter| filter == ("name", ZONE))
                        .then_some(zone)
                        .into_iter()
                        .collect(),
                ))
            }
            ("GET", ["zones", ZONE_ID, "dns_records"]) => {
                let passes = |record: &Value, (filter, value): (&str, &str)| match filter {
                    "type" => record["type"] == value,
                    "name.exact" => text(record, "name").eq_ignore_ascii_case(value),
                    "content.contains" => text(record, "content")
                        .to_lowercase()
                        .contains(&value.to_lowercase()),
                    _ => false,
                };
                let found = self
                    .records
                    .iter()
                    .filter(|record| filters.clone().all(|filter| passes(record, filter)));
                Ok(success(found.cloned().collect()))
            }
            ("POST", ["zones", ZONE_ID, "dns_records"])
                if request.header("content-type") == Some("application/json") =>
            {
                self.create(serde_json::from_slice(&request.body)?)
            }
            ("DELETE", ["zones", ZONE_ID, "dns_records", id]) => {
                let Some(index) = self.records.iter().position(|record| record["id"] == *id) else {
                    return Ok(error(404, 81044, "Record does not exist."));
                };
                let record = self.records.remove(index);
                knot::update("delete", text(&record, "name"), text(&record, "content"))?;
                Ok(success(json!({ "id": id })))
            }
            _ => Ok(error(400, 7003, "No route for that URI")),
        }
    }

    fn create(&mut self, mut record: Value) -> Result<Response> {
        let (name, content) = (text(&record, "name"), text(&record, "content"));
        let has_ttl = matches!(record["ttl"].as_u64(), Some(1 | 60..=86400));
        let is_quoted = content.starts_with('"') && content.ends_with('"');
        if record["type"] != "TXT" || !name.ends_with(ZONE) || !has_ttl || !is_quoted {
            return Ok(error(400, 1004, "DNS Validation Error"));
        }
        if self
            .records
            .iter()
            .any(|other| other["name"] == name && other["content"] == content)
        {
            return Ok(error(400, 81058, "An identical record already exists."));
        }
        knot::update("add", name, content)?;
        self.created += 1;
        record["id"] = format!("{:032x}", self.created).into();
        self.records.push(record.clone());
        Ok(success(record))
    }
}
