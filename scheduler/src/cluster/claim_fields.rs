//! Reads a pod together with its ResourceClaims. [`PodSpec`] and [`PodStatus`] are released with all their fields public, so they
//! cannot get one more; and serde's `flatten` would copy every pod before it is read.

use std::fmt;
use std::marker::PhantomData;

use k8s_openapi::api::core::v1::{PodResourceClaim, PodResourceClaimStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::resource_claims::Reference;
use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeSeed, Error, IntoDeserializer as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::object::{PodSpec, PodStatus};

const FIELDS: [&str; 2] = ["resourceClaims", "resourceClaimStatuses"];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ReadPod {
    #[serde(deserialize_with = "keelson_client::slim_metadata")]
    pub metadata: ObjectMeta,
    pub spec: WithClaims<PodSpec, PodResourceClaim>,
    pub status: WithClaims<PodStatus, PodResourceClaimStatus>,
}

impl ReadPod {
    /// None once the pod has its node.
    pub fn resource_claims(&self) -> Box<[Reference]> {
        let is_bound = self.spec.rest.node_name.as_ref().is_some_and(|name| !name.is_empty());
        self.spec.claims.iter().filter(|_| !is_bound).map(|entry| Reference::of(entry, &self.status.claims)).collect()
    }
}

/// An object's list in one of [`FIELDS`], and the rest of it.
#[derive(Default)]
pub(super) struct WithClaims<Rest, Claim> {
    pub rest: Rest,
    claims: Vec<Claim>,
}

impl<'de, Rest: Deserialize<'de>, Claim: Deserialize<'de>> Deserialize<'de> for WithClaims<Rest, Claim> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor(PhantomData))
    }
}

struct ObjectVisitor<Rest, Claim>(PhantomData<(Rest, Claim)>);

impl<'de, Rest: Deserialize<'de>, Claim: Deserialize<'de>> Visitor<'de> for ObjectVisitor<Rest, Claim> {
    type Value = WithClaims<Rest, Claim>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<Fields: MapAccess<'de>>(self, fields: Fields) -> Result<Self::Value, Fields::Error> {
        let mut claims = Vec::new();
        let rest = Rest::deserialize(MapAccessDeserializer::new(OtherFields { fields, claims: &mut claims }))?;
        Ok(WithClaims { rest, claims })
    }
}

/// Passes on all fields but the claims.
struct OtherFields<'a, Fields, Claim> {
    fields: Fields,
    claims: &'a mut Vec<Claim>,
}

impl<'de, Fields: MapAccess<'de>, Claim: Deserialize<'de>> MapAccess<'de> for OtherFields<'_, Fields, Claim> {
    type Error = Fields::Error;

    fn next_key_seed<Seed: DeserializeSeed<'de>>(
        &mut self,
        mut seed: Seed,
    ) -> Result<Option<Seed::Value>, Self::Error> {
        loop {
            match self.fields.next_key_seed(Key(seed))? {
                None => return Ok(None),
                Some(Ok(key)) => return Ok(Some(key)),
                Some(Err(unused)) => seed = unused,
            }
            *self.claims = self.fields.next_value::<Option<_>>()?.unwrap_or_default();
        }
    }

    fn next_value_seed<Seed: DeserializeSeed<'de>>(&mut self, seed: Seed) -> Result<Seed::Value, Self::Error> {
        self.fields.next_value_seed(seed)
    }
}

/// Reads a key with the seed, or gives the seed back if the key is that of the claims.
struct Key<Seed>(Seed);

impl<'de, Seed: DeserializeSeed<'de>> DeserializeSeed<'de> for Key<Seed> {
    type Value = Result<Seed::Value, Seed>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'de, Seed: DeserializeSeed<'de>> Visitor<'de> for Key<Seed> {
    type Value = Result<Seed::Value, Seed>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the name of a field")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<Self::Value, E> {
        if FIELDS.contains(&key) { Ok(Err(self.0)) } else { self.0.deserialize(key.into_deserializer()).map(Ok) }
    }
}
