//! Reads and writes OVSDB values as JSON (RFC 7047, section 5.1). An atom is a scalar, a datum is the value of a
//! column, and a `Name` is the name of a table or a column. `Atom::Named` refers to a row that the same transaction
//! inserts.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, IgnoredAny, SeqAccess, Visitor};
use serde::ser::{SerializeSeq, SerializeTuple};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use uuid::Uuid;

use super::{Atom, Datum, Name};

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Name::from)
    }
}

impl Serialize for Atom {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Atom::Integer(number) => serializer.serialize_i64(*number),
            Atom::Real(number) => serializer.serialize_f64(*number),
            Atom::Boolean(value) => serializer.serialize_bool(*value),
            Atom::String(text) => serializer.serialize_str(text),
            Atom::Uuid(uuid) => serialize_tagged(serializer, "uuid", uuid),
            Atom::Named(name) => serialize_tagged(serializer, "named-uuid", name),
        }
    }
}

impl Serialize for Datum {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Datum::Set(set) => match (set.len(), set.first()) {
                (1, Some(atom)) => atom.serialize(serializer),
                _ => serialize_tagged(serializer, "set", set),
            },
            Datum::Map(map) => serialize_tagged(serializer, "map", &Pairs(map)),
        }
    }
}

fn serialize_tagged<S: Serializer, T: Serialize + ?Sized>(
    serializer: S,
    tag: &str,
    value: &T,
) -> Result<S::Ok, S::Error> {
    let mut pair = serializer.serialize_tuple(2)?;
    pair.serialize_element(tag)?;
    pair.serialize_element(value)?;
    pair.end()
}

/// A map as a list of pairs, because its keys need not be strings.
struct Pairs<'a>(&'a BTreeMap<Atom, Atom>);

impl Serialize for Pairs<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some(self.0.len()))?;
        for pair in self.0 {
            list.serialize_element(&pair)?;
        }
        list.end()
    }
}

impl<'de> Deserialize<'de> for Datum {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DatumVisitor)
    }
}

impl<'de> Deserialize<'de> for Atom {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Datum::deserialize(deserializer)? {
            // A bare atom is parsed as a set with one element. So `["set", ["x"]]` is accepted too, which does no harm.
            Datum::Set(set) if set.len() == 1 => {
                set.into_iter().next().ok_or_else(|| de::Error::custom("expected one value, not an empty set"))
            }
            Datum::Set(_) | Datum::Map(_) => Err(de::Error::custom("expected one value, not a set or a map")),
        }
    }
}

struct DatumVisitor;

impl<'de> Visitor<'de> for DatumVisitor {
    type Value = Datum;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an atom, [\"uuid\", ..], [\"set\", [..]] or [\"map\", [[.., ..], ..]]")
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Datum, E> {
        Ok(value.into())
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Datum, E> {
        Ok(number.into())
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Datum, E> {
        i64::try_from(number).map(Datum::from).map_err(|_| E::custom("an integer above 2^63 - 1"))
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<Datum, E> {
        Ok(Atom::real(number).into())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Datum, E> {
        Ok(text.into())
    }

    fn visit_string<E: de::Error>(self, text: String) -> Result<Datum, E> {
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Datum, A::Error> {
        let tag: Tag = element(&mut list)?;
        let datum = match tag {
            Tag::Uuid => Datum::from(element::<Uuid, _>(&mut list)?),
            Tag::Named => Datum::from(Atom::Named(element(&mut list)?)),
            Tag::Set => Datum::Set(element(&mut list)?),
            Tag::Map => Datum::Map(element::<Vec<(Atom, Atom)>, _>(&mut list)?.into_iter().collect()),
        };
        match list.next_element::<IgnoredAny>()? {
            None => Ok(datum),
            Some(_) => Err(de::Error::custom("a value with more than two elements")),
        }
    }
}

fn element<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(list: &mut A) -> Result<T, A::Error> {
    list.next_element()?.ok_or_else(|| de::Error::custom("a value with a missing element"))
}

/// The first element of a two-element JSON array, which gives the type of the second.
#[derive(Deserialize)]
enum Tag {
    #[serde(rename = "uuid")]
    Uuid,
    #[serde(rename = "named-uuid")]
    Named,
    #[serde(rename = "set")]
    Set,
    #[serde(rename = "map")]
    Map,
}
