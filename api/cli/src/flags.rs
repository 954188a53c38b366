//! Rewrites the server's error messages, which name request fields, in terms of command-line options.

/// The prefix of an error message, its replacement, and advice to append.
const REWORDINGS: &[(&str, &str, &str)] = &[
    ("max_downtime_ms: ", "--max-downtime ", ""),
    ("instance_type: ", "--type: ", ""),
    ("instance_only: ", "--instance-only: ", ""),
    ("type: the image is for a virtual-machine", "the image is for a virtual machine", "add --vm"),
    ("type: the image is for a container", "the image is for a container", "leave out --vm, or choose a VM image"),
    ("source: the image is for a virtual-machine", "the image is for a virtual machine", "choose a container image"),
    ("source: the image is for a container", "the image is for a container", "choose a VM image"),
    (
        "instance: lacks ",
        "the instance lacks ",
        "use --storage POOL, --device root,size=SIZE and --config KEY=VALUE, or set them in a profile",
    ),
];

/// Rewrites an error message of the server in terms of command-line options, if `REWORDINGS` has an entry for it.
pub(crate) fn reword_error(text: &str) -> String {
    let reword = |&(prefix, replacement, advice): &(&str, &str, &str)| {
        let rest = text.strip_prefix(prefix)?;
        Some(if advice.is_empty() { format!("{replacement}{rest}") } else { format!("{replacement}{rest}: {advice}") })
    };
    REWORDINGS.iter().find_map(reword).unwrap_or_else(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_name_options() {
        for (refusal, shown) in [
            ("max_downtime_ms: is too short: allow more", "--max-downtime is too short: allow more"),
            ("type: the image is for a virtual-machine", "the image is for a virtual machine: add --vm"),
            ("type: is neither client nor metrics", "type: is neither client nor metrics"),
        ] {
            assert_eq!(reword_error(refusal), shown);
        }
    }
}
