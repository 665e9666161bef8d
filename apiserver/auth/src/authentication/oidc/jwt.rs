//! Signed JWTs (RFC 7515, 7519) and the public keys that verify them (RFC 7517).
//!
//! `jsonwebtoken`, which service account tokens use, lacks ES512.

use apiserver_validation::fields::Fields;
use aws_lc_rs::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use clap::ValueEnum;
use serde_json::Value;

/// How far the issuer's clock may be ahead. The value is that of go-oidc 2, which upstream uses;
/// its version 3 allows five minutes.
const NOT_BEFORE_LEEWAY_SECONDS: f64 = 60.0;

/// The JWT signature algorithms that upstream allows. Unsigned tokens and shared secrets are
/// excluded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "UPPER")]
pub enum Algorithm {
    Rs256,
    Rs384,
    Rs512,
    Es256,
    Es384,
    Es512,
    Ps256,
    Ps384,
    Ps512,
}

/// An issuer's public key, with its key ID.
#[derive(Debug)]
pub struct Key {
    id: String,
    material: Material,
}

/// The numbers of an RSA or elliptic-curve public key.
#[derive(Debug)]
enum Material {
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    /// An uncompressed curve point (SEC 1). Its length tells the curve.
    Point(Vec<u8>),
}

impl Key {
    /// Parses a JSON Web Key. Returns `None` if it is malformed, of an unsupported type, or not for
    /// signatures.
    pub fn parse(jwk: &Value) -> Option<Key> {
        let bytes = |field: &str| {
            BASE64_URL_SAFE_NO_PAD
                .decode(jwk.text(field).trim_end_matches('='))
                .ok()
        };
        let number = |field: &str| {
            Some(
                bytes(field)?
                    .into_iter()
                    .skip_while(|byte| *byte == 0)
                    .collect::<Vec<u8>>(),
            )
        };
        let material = match (jwk.text("kty"), jwk.text("use")) {
            ("RSA", "" | "sig") => Material::Rsa {
                n: number("n")?,
                e: number("e")?,
            },
            ("EC", "" | "sig") => Material::Point([vec![4], bytes("x")?, bytes("y")?].concat()),
            _ => return None,
        };
        Some(Key {
            id: jwk.text("kid").to_owned(),
            material,
        })
    }

    /// Returns true if `signed` is this key's signature of `message`.
    fn verifies(&self, algorithm: Algorithm, message: &[u8], signed: &[u8]) -> bool {
        let rsa = |parameters: &'static RsaParameters| match &self.material {
            Material::Rsa { n, e } => RsaPublicKeyComponents { n, e }
                .verify(parameters, message, signed)
                .is_ok(),
            Material::Point(_) => false,
        };
        let ecdsa = |curve: &'static dyn VerificationAlgorithm| match &self.material {
            Material::Point(point) => UnparsedPublicKey::new(curve, point)
                .verify(message, signed)
                .is_ok(),
            Material::Rsa { .. } => false,
        };
        match algorithm {
            Algorithm::Rs256 => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::Rs384 => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::Rs512 => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::Ps256 => rsa(&signature::RSA_PSS_2048_8192_SHA256),
            Algorithm::Ps384 => rsa(&signature::RSA_PSS_2048_8192_SHA384),
            Algorithm::Ps512 => rsa(&signature::RSA_PSS_2048_8192_SHA512),
            Algorithm::Es256 => ecdsa(&signature::ECDSA_P256_SHA256_FIXED),
            Algorithm::Es384 => ecdsa(&signature::ECDSA_P384_SHA384_FIXED),
            Algorithm::Es512 => ecdsa(&signature::ECDSA_P521_SHA512_FIXED),
        }
    }
}

/// A token that is not verified yet.
pub struct Jwt<'a> {
    header: Value,
    pub claims: Value,
    message: &'a str,
    signature: Vec<u8>,
}

impl<'a> Jwt<'a> {
    pub fn parse(token: &'a str) -> Option<Jwt<'a>> {
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let json = |part: &str| {
            serde_json::from_slice::<Value>(&BASE64_URL_SAFE_NO_PAD.decode(part).ok()?).ok()
        };
        let signature = BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?;
        Some(Jwt {
            header: json(header)?,
            claims: json(claims)?,
            message,
            signature,
        })
    }

    pub fn issuer(&self) -> &str {
        match self.claims.text("iss") {
            // Google leaves out the scheme in some of its tokens.
            "accounts.google.com" => "https://accounts.google.com",
            issuer => issuer,
        }
    }

    /// Returns the header's algorithm. Fails if it is not `allowed`, or if the header has critical
    /// parameters.
    pub fn algorithm(&self, allowed: &[Algorithm]) -> Result<Algorithm, String> {
        if self.header.present("crit") {
            return Err(
                "id token has critical header parameters, which are not supported".to_owned(),
            );
        }
        let name = self.header.text("alg");
        let algorithm = Algorithm::from_str(name, false)
            .ok()
            .filter(|algorithm| allowed.contains(algorithm));
        algorithm.ok_or_else(|| format!("id token signed with unsupported algorithm {name:?}"))
    }

    /// Checks the token's audience, `exp` and `nbf`, and returns the seconds until it expires.
    /// `now` is in seconds since the epoch.
    pub fn seconds_left(&self, audiences: &[String], now: f64) -> Result<f64, String> {
        let named = self.claims.sub("aud");
        let listed = named
            .as_array()
            .map_or(std::slice::from_ref(named), Vec::as_slice);
        if !audiences
            .iter()
            .any(|audience| listed.iter().any(|listed| listed == audience))
        {
            return Err(format!("expected audience in {audiences:?} got {named}"));
        }
        let time = |claim: &str| match self.claims.sub(claim) {
            Value::Null => Ok(0.0),
            given => (given
                .as_f64()
                .or_else(|| given.as_str()?.parse().ok())
                .filter(|time: &f64| time.is_finite()))
            .ok_or_else(|| format!("the claim {claim} is not a time")),
        };
        let shown = |time: f64| jiff::Timestamp::from_second(time as i64).unwrap_or_default();
        let (begins, ends) = (time("nbf")?, time("exp")?);
        if ends <= now {
            return Err(format!("token is expired (Token Expiry: {})", shown(ends)));
        }
        if now + NOT_BEFORE_LEEWAY_SECONDS < begins {
            return Err(format!(
                "current time {} before the nbf (not before) time: {}",
                shown(now),
                shown(begins)
            ));
        }
        Ok(ends - now)
    }

    pub fn is_signed_by(&self, keys: &[Key], algorithm: Algorithm) -> bool {
        let id = self.header.text("kid");
        let mut named = keys.iter().filter(|key| id.is_empty() || key.id == id);
        named.any(|key| key.verifies(algorithm, self.message.as_bytes(), &self.signature))
    }
}
