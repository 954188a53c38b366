//! The reader agrees with that of `rmp_serde`. Real commands and states are read back in the tests of the model.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use super::decode;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Shape {
    Unit,
    Newtype(Option<i64>),
    Tuple(u64, i8, char, f32, f64),
    Struct { text: String, unit: Unit, nothing: (), after: Duration },
    Binary(Uuid, IpAddr, Vec<u8>),
    Nested(BTreeMap<i16, Shape>),
}

fn shape() -> impl Strategy<Value = Shape> {
    // The shifts reach every width of integers.
    let leaf = prop_oneof![
        Just(Shape::Unit),
        (any::<Option<i64>>(), 0..64).prop_map(|(number, shift)| Shape::Newtype(number.map(|n| n >> shift))),
        (any::<(u64, i8, char, f32, f64)>(), 0..64).prop_map(|((a, b, c, d, e), s)| Shape::Tuple(a >> s, b, c, d, e)),
        (".{0,150}", any::<Duration>()).prop_map(|(text, after)| Shape::Struct {
            text,
            unit: Unit,
            nothing: (),
            after
        }),
        any::<(u128, IpAddr, Vec<u8>)>().prop_map(|(id, ip, bytes)| Shape::Binary(Uuid::from_u128(id), ip, bytes)),
    ];
    leaf.prop_recursive(3, 60, 20, |inner| {
        prop::collection::btree_map(any::<i16>(), inner, 0..20).prop_map(Shape::Nested)
    })
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).unwrap()
}

proptest! {
    #[test]
    fn what_is_written_is_read_and_a_part_of_it_is_refused(value in shape(), cut in any::<prop::sample::Index>()) {
        let bytes = encode(&value);
        prop_assert_eq!(decode::<Shape>(&bytes), Ok(value));
        prop_assert!(decode::<Shape>(&bytes[..cut.index(bytes.len())]).is_err());
    }

    #[test]
    fn damaged_data_is_refused_or_read_as_by_rmp_serde(value in shape(), at in any::<prop::sample::Index>(), byte: u8) {
        let mut bytes = encode(&value);
        *at.get_mut(&mut bytes) = byte;
        if let Ok(ours) = decode::<Shape>(&bytes) {
            // Compared as text, as a number may have become NaN.
            let theirs: Shape = rmp_serde::from_slice(&bytes).unwrap();
            prop_assert_eq!(format!("{ours:?}"), format!("{theirs:?}"));
        }
    }
}

#[test]
fn lengths_of_four_bytes_are_read() {
    let map: BTreeMap<u32, bool> = (0..70_000).map(|key| (key, true)).collect();
    let value = ("x".repeat(70_000), vec![7u8; 70_000], map);
    assert_eq!(decode(&encode(&value)), Ok(value));
}

#[test]
fn unknown_fields_are_skipped() {
    let newer = json!({ "secs": 1, "added": [{ "a": null, "b": [1.5, -2, "c"] }, {}], "nanos": 2 });
    #[derive(Debug, PartialEq, Deserialize)]
    struct Older {
        secs: u8,
        nanos: u8,
    }
    assert_eq!(decode(&encode(&newer)), Ok(Older { secs: 1, nanos: 2 }));
}

#[test]
fn wrong_types_deep_nesting_and_false_lengths_are_refused() {
    assert!(decode::<Unit>(&encode(&102)).unwrap_err().to_string().contains("invalid type"));
    assert!(decode::<Value>(&[0x91; 100_000]).unwrap_err().to_string().contains("nested too deeply"));
    assert!(decode::<Vec<u64>>(&[0xdd, 0xff, 0xff, 0xff, 0xff]).unwrap_err().to_string().contains("truncated"));
    assert!(decode::<(u8, u8)>(&encode(&[1, 2, 3])).unwrap_err().to_string().contains("too many"));
}
