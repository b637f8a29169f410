//! Deserializing a configuration, with errors that name the provider and the field.
//!
//! A parser's own description of the place quotes the line, which may contain a password, so
//! applications log only the message. The message must therefore say where the mistake is.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Unexpected, Visitor,
};

use super::config::{ProviderConfig, as_name, shown};
use crate::text::{self, listed, tidy};

const FIELDS: &[&str] = &["url", "ttl", "wait", "request_timeout", "url_file"];

/// Reads `default`, normalized like `LOCK_DEFAULT`.
pub(super) fn default<'de, D: Deserializer<'de>>(source: D) -> Result<Option<String>, D::Error> {
    struct Name(String);

    impl<'de> Deserialize<'de> for Name {
        fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
            let expected = "a provider's name for `default` in the configuration";
            source.deserialize_string(Text(expected)).map(Self)
        }
    }

    let name = Option::<Name>::deserialize(source)?;
    Ok(name.map(|Name(name)| as_name(&name)).filter(|name| !name.is_empty()))
}

/// Reads `providers`.
pub(super) fn providers<'de, D: Deserializer<'de>>(
    source: D,
) -> Result<BTreeMap<String, ProviderConfig>, D::Error> {
    source.deserialize_map(Providers)
}

struct Providers;

impl<'de> Visitor<'de> for Providers {
    type Value = BTreeMap<String, ProviderConfig>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table with an entry for each name, for `providers` in the configuration")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut providers = BTreeMap::new();
        while let Some(name) = map.next_key::<String>()? {
            let place = format!("the provider `{}` in the configuration", shown(&name));
            providers.insert(name, map.next_value_seed(Provider(&place))?);
        }
        Ok(providers)
    }
}

impl<'de> Deserialize<'de> for ProviderConfig {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        Provider("a provider in the configuration").deserialize(source)
    }
}

/// Reads the provider that the text describes.
#[derive(Clone, Copy)]
struct Provider<'a>(&'a str);

impl<'de> DeserializeSeed<'de> for Provider<'_> {
    type Value = ProviderConfig;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Self::Value, D::Error> {
        source.deserialize_struct("ProviderConfig", FIELDS, self)
    }
}

impl<'de> Visitor<'de> for Provider<'_> {
    type Value = ProviderConfig;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a table with fields such as `url` for {}", self.0)
    }

    /// The default would quote the string, which is probably a URL.
    fn visit_str<E: Error>(self, _: &str) -> Result<Self::Value, E> {
        Err(E::invalid_type(Unexpected::Other("string"), &self))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut config = ProviderConfig::new("");
        let mut seen = Vec::new();
        while let Some(field) = map.next_key_seed(FieldName(self.0))? {
            if seen.contains(&field) {
                return Err(Error::custom(format!("duplicate field `{field}` of {}", self.0)));
            }
            seen.push(field);
            map.next_value_seed(Field { field, provider: self.0, config: &mut config })?;
        }
        Ok(config)
    }

    /// Binary formats store the fields in order, without their names.
    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let mut config = ProviderConfig::new("");
        for field in FIELDS {
            let seed = Field { field, provider: self.0, config: &mut config };
            if seq.next_element_seed(seed)?.is_none() {
                break;
            }
        }
        Ok(config)
    }
}

/// Reads the name of a field of the provider that the text describes.
struct FieldName<'a>(&'a str);

impl<'de> DeserializeSeed<'de> for FieldName<'_> {
    type Value = &'static str;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Self::Value, D::Error> {
        let name = source.deserialize_identifier(Text("the name of a field"))?;
        FIELDS.iter().copied().find(|field| *field == name).ok_or_else(|| {
            let name = shown(&name);
            let known = listed(FIELDS);
            Error::custom(format!("unknown field `{name}` of {}; available: {known}", self.0))
        })
    }
}

/// Reads the value of a field into `config`.
struct Field<'a> {
    field: &'static str,
    provider: &'a str,
    config: &'a mut ProviderConfig,
}

impl<'de> DeserializeSeed<'de> for Field<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<(), D::Error> {
        let Self { field, provider, config } = self;
        let place = format!("`{field}` of {provider}");
        let expected = match field {
            "url" => format!("a URL for {place}"),
            "url_file" => format!("an absolute path for {place}"),
            _ => format!("a duration with a unit, such as \"30s\", for {place}"),
        };
        let value = source.deserialize_string(Text(&expected))?;

        let time = || text::time(&place, "`30s`", &value).map_err(Error::custom);
        match field {
            "ttl" => config.ttl = Some(time()?),
            "wait" => config.wait = Some(time()?),
            "request_timeout" => config.request_timeout = Some(time()?),
            "url" => config.url = value,
            // A service and its operator work in different directories.
            _ if Path::new(tidy(&value)).is_absolute() => {
                *config = config.clone().with_url_file(tidy(&value));
            }
            _ => return Err(Error::custom(format!("expected {expected}"))),
        }

        if config.url_file.is_some() && !tidy(&config.url).is_empty() {
            return Err(Error::custom(format!("{provider} has `url` and `url_file`; remove one")));
        }
        Ok(())
    }
}

/// Reads a string. The text says what was expected, in case the value has another type.
struct Text<'a>(&'a str);

impl Visitor<'_> for Text<'_> {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<String, E> {
        let invalid = |_| E::invalid_value(Unexpected::Other("bytes that are not UTF-8"), &self);
        String::from_utf8(bytes.to_vec()).map_err(invalid)
    }
}
