//! Parses command-line arguments of the forms `key=value` and, for devices, `name,key=value,...`. In the first form,
//! the value `-` is replaced by the contents of standard input, unless standard input is a terminal.

use std::io::{self, IsTerminal};

use anyhow::{Context as _, Result, bail};
use basalt_types::{Devices, Map};

use crate::edit;

/// The value that stands for standard input.
const STDIN_VALUE: &str = "-";

fn parse_pair(text: &str) -> Result<(String, String)> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => bail!("{text:?} is not KEY=VALUE"),
    }
}

/// Parses `key=value` arguments without any special handling of values.
pub(crate) fn parse_verbatim(texts: &[String]) -> Result<Map> {
    texts.iter().map(|text| parse_pair(text)).collect()
}

/// Parses `key=value` arguments. The value `-` is read from standard input.
pub(crate) fn parse(texts: &[String]) -> Result<Map> {
    fill_from_stdin(parse_verbatim(texts)?).map(trim_ssh_keys)
}

/// Parses the keys of a `set` command: several `key=value`, or one `key value`.
pub(crate) fn parse_set_arguments(words: &[String]) -> Result<Map> {
    match words {
        [key, value] if !key.contains('=') => {
            fill_from_stdin(Map::from([(key.clone(), value.clone())])).map(trim_ssh_keys)
        }
        _ => parse(words),
    }
}

/// Trims the white space and the byte order mark that surround an SSH public key when it comes from a file. The values
/// of `cloud-init.ssh-keys.*` have the form `USER:KEY`.
fn trim_ssh_keys(mut map: Map) -> Map {
    for (_, value) in map.iter_mut().filter(|(key, _)| key.starts_with("cloud-init.ssh-keys.")) {
        if let Some((user, key)) = value.split_once(':') {
            *value = format!("{user}:{}", basalt_client::text::trim_token(key));
        }
    }
    map
}

fn fill_from_stdin(mut map: Map) -> Result<Map> {
    let mut stdin_values: Vec<&mut String> = map.values_mut().filter(|value| *value == STDIN_VALUE).collect();
    if stdin_values.is_empty() || io::stdin().is_terminal() {
        return Ok(map);
    }
    if stdin_values.len() > 1 {
        bail!("only one value can be - (standard input)");
    }
    for value in &mut stdin_values {
        **value = edit::read_stdin_value()?;
    }
    Ok(map)
}

/// Parses devices such as `root,size=10GiB`. Several arguments for one device are merged.
pub(crate) fn parse_devices(texts: &[String]) -> Result<Devices> {
    let mut devices = Devices::new();
    for text in texts {
        let mut fields = text.split(',');
        let name = fields.next().unwrap_or_default();
        if name.is_empty() || name.contains('=') {
            bail!("{text:?} is not a device: expected NAME,KEY=VALUE[,KEY=VALUE...]");
        }
        let device = devices.entry(name.to_owned()).or_default();
        for field in fields {
            let (key, value) = parse_pair(field).with_context(|| format!("device {name}"))?;
            device.insert(key, value);
        }
    }
    Ok(devices)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_may_contain_equals_signs() {
        assert_eq!(parse_pair("user.x=a=b").unwrap(), ("user.x".to_owned(), "a=b".to_owned()));
        assert_eq!(parse_pair("user.x=").unwrap().1, "");
        assert!(parse_pair("=x").is_err());
        assert!(parse_pair("x").is_err());
    }

    #[test]
    fn one_key_may_be_set_without_equals_sign() {
        let settings = |words: &str| parse_set_arguments(&words.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(settings("user.a b").unwrap(), Map::from([("user.a".into(), "b".into())]));
        assert_eq!(settings("user.a b=c").unwrap()["user.a"], "b=c");
        assert_eq!(settings("user.a=b user.c=d").unwrap().len(), 2);
        for bad in ["user.a", "user.a b c", "user.a=b c"] {
            assert!(settings(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn arguments_for_one_device_are_merged() {
        let wanted = ["root,size=1GiB".to_owned(), "eth0,network=a".to_owned(), "root,pool=p".to_owned()];
        let devices = parse_devices(&wanted).unwrap();
        assert_eq!(devices["root"], Map::from([("pool".into(), "p".into()), ("size".into(), "1GiB".into())]));
        assert!(parse_devices(&["size=1".to_owned()]).is_err());
    }

    #[test]
    fn only_ssh_keys_are_trimmed() {
        let given = ["cloud-init.ssh-keys.me=ops:\u{feff}ssh-rsa A me\r\n", "user.a=b: c\r\n"].map(str::to_owned);
        assert_eq!(parse(&given).unwrap().into_values().collect::<Vec<_>>(), ["ops:ssh-rsa A me", "b: c\r\n"]);
    }
}
