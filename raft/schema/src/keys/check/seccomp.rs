//! Seccomp rules and profiles in LXC's format (see lxc.container.conf(5)). A profile that LXC cannot read prevents the
//! container from starting. LXC ignores indented lines, so the indentation is removed here.

/// Architectures that a section can be for.
const SECTIONS: &[&str] = &[
    "[all]",
    "[arm]",
    "[arm64]",
    "[mips]",
    "[mips64]",
    "[mips64n32]",
    "[mipsel]",
    "[mipsel64]",
    "[mipsel64n32]",
    "[ppc]",
    "[ppc64]",
    "[ppc64le]",
    "[s390]",
    "[s390x]",
    "[x32]",
    "[x86]",
    "[x86_64]",
];

/// How an argument of a system call is compared.
const OPERATORS: &[&str] = &[
    "SCMP_CMP_NE",
    "SCMP_CMP_LT",
    "SCMP_CMP_LE",
    "SCMP_CMP_EQ",
    "SCMP_CMP_GE",
    "SCMP_CMP_GT",
    "SCMP_CMP_MASKED_EQ",
    "!=",
    "<",
    "<=",
    "==",
    ">=",
    ">",
    "&=",
];

/// Checks a list of rules, one per line, and returns it without comments, indentation and blank lines.
pub(super) fn parse_rules(text: &str) -> Result<String, String> {
    check_lines(text, 1, check_rule)
}

/// Checks a profile in version 2 of LXC's format, and returns it without comments, indentation and blank lines. Line 1
/// has the version, line 2 the policy with an optional default action, and the sections and rules begin in line 3.
pub(super) fn parse_profile(text: &str) -> Result<String, String> {
    let mut parts = text.splitn(3, '\n');
    let mut next_part = || parts.next().unwrap_or_default();
    let version = next_part().trim();
    let policy = next_part().trim();
    let rest = next_part();
    let (kind, action) = policy.split_once(' ').unwrap_or((policy, ""));
    if version != "2" || !["allowlist", "denylist", "whitelist", "blacklist"].contains(&kind) {
        return Err("must begin with the line 2 and the line denylist or allowlist".into());
    }
    if !action.is_empty() {
        check_action(action).map_err(|why| format!("line 2: {why}"))?;
    }
    let check_section_or_rule = |line: &str| match line.starts_with('[') {
        true if SECTIONS.contains(&line) => Ok(()),
        true => Err(format!("LXC knows no architecture {line}")),
        false => check_rule(line),
    };
    Ok(format!("2\n{policy}\n{}", check_lines(rest, 3, check_section_or_rule)?))
}

/// Checks each line, and returns the text without comments, indentation and blank lines. Errors count lines from
/// `first_line_number`.
fn check_lines(
    text: &str,
    first_line_number: usize,
    check: impl Fn(&str) -> Result<(), String>,
) -> Result<String, String> {
    let mut cleaned_text = String::new();
    for (line, number) in text.lines().zip(first_line_number..) {
        let line = line.split('#').next().unwrap_or_default().trim();
        if !line.is_empty() {
            check(line).map_err(|why| format!("line {number}: {why}"))?;
            cleaned_text.push_str(line);
            cleaned_text.push('\n');
        }
    }
    Ok(cleaned_text)
}

fn check_rule(line: &str) -> Result<(), String> {
    let (name, action) = line.split_once(' ').unwrap_or((line, ""));
    if !name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_') {
        return Err(format!("{name:?} is not the name of a system call"));
    }
    match action.trim_start() {
        "" => Ok(()),
        action => check_action(action),
    }
}

/// Checks an action, and the conditions that may follow it: `errno 38 [0,1,==]`.
fn check_action(text: &str) -> Result<(), String> {
    let (action, rest) = text.split_once(' ').unwrap_or((text, ""));
    let (number, after_number) = rest.trim_start().split_once(' ').unwrap_or((rest.trim_start(), ""));
    let conditions = match action {
        "kill" | "trap" | "allow" | "notify" => Some(rest),
        "errno" if number.parse::<u16>().is_ok() => Some(after_number),
        _ => None,
    };
    if conditions.is_some_and(are_conditions) {
        Ok(())
    } else {
        Err(format!("{text:?} is not an action: errno NUMBER, kill, trap, allow or notify"))
    }
}

/// Whether the text consists of conditions of the form `[ARGUMENT,VALUE,OPERATOR]` or `[ARGUMENT,VALUE,OPERATOR,MASK]`.
fn are_conditions(text: &str) -> bool {
    let is_number = |text: &str| match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).is_ok(),
        None => text.parse::<u64>().is_ok(),
    };
    let is_condition = |text: &str| {
        let fields: Vec<&str> = text.trim_start().strip_prefix('[').unwrap_or_default().split(',').collect();
        match fields[..] {
            [argument, value, operator] | [argument, value, operator, _] => {
                let is_mask_valid = fields.get(3).is_none_or(|&mask| is_number(mask));
                // A system call has at most six arguments.
                argument.parse::<u8>().is_ok_and(|n| n < 6)
                    && is_number(value)
                    && OPERATORS.contains(&operator)
                    && is_mask_valid
            }
            _ => false,
        }
    };
    let text = text.trim();
    text.is_empty() || text.strip_suffix(']').is_some_and(|text| text.split(']').all(is_condition))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_brought_into_the_form_of_lxc() {
        let text = "  keyctl errno 38\n\n# why\nptrace\r\nseccomp errno 22 [1,8,SCMP_CMP_MASKED_EQ,8]  # nested\n";
        let wanted = "keyctl errno 38\nptrace\nseccomp errno 22 [1,8,SCMP_CMP_MASKED_EQ,8]\n";
        assert_eq!(parse_rules(text).as_deref(), Ok(wanted));
        for bad in [
            "key ctl",
            "keyctl errno",
            "keyctl errno x",
            "keyctl kill now",
            "Keyctl",
            "[all]",
            "a-b",
            "mknod kill [1,2]",
        ] {
            assert!(parse_rules(&format!("ptrace\n{bad}")).unwrap_err().starts_with("line 2: "), "{bad:?}");
        }
    }

    #[test]
    fn profiles_must_begin_with_a_version_and_a_policy() {
        let good = "2\ndenylist\nreject_force_umount\n[all]\nkexec_load errno 38\n";
        assert_eq!(parse_profile(good).as_deref(), Ok(good));
        assert_eq!(parse_profile("2\nallowlist errno 38").as_deref(), Ok("2\nallowlist errno 38\n"));
        for (bad, why) in [
            ("keyctl", "must begin"),
            ("1\nallowlist\n1", "must begin"),
            ("2\nlist\n", "must begin"),
            ("2\ndenylist later\n", "line 2: "),
            ("2\ndenylist\n[vax]\n", "line 3: "),
            ("2\ndenylist\n[all]\nkeyctl no\n", "line 4: "),
        ] {
            let error = parse_profile(bad).unwrap_err();
            assert!(error.starts_with(why), "{bad:?}: {error}");
        }
    }
}
