//! Names of architectures.

/// Architectures that guests can have: the kernel's name, and its aliases, which are LXD's number and Debian's name.
const ARCHITECTURES: &[(&str, &[&str])] = &[
    ("i686", &["1", "i386"]),
    ("x86_64", &["2", "amd64"]),
    ("armv7l", &["3", "armhf"]),
    ("armv8l", &["14"]),
    ("aarch64", &["4", "arm64"]),
    ("ppc64le", &["7", "ppc64el"]),
    ("s390x", &["8"]),
    ("mips64", &["10"]),
    ("riscv64", &["12"]),
    ("loongarch64", &["15"]),
];

/// Returns the kernel's name for an architecture. An error lists the known architectures.
pub fn kernel_name(text: &str) -> Result<&'static str, String> {
    let architecture = ARCHITECTURES.iter().find(|(name, aliases)| *name == text || aliases.contains(&text));
    architecture.map(|(name, _)| *name).ok_or_else(|| {
        let names: Vec<&str> = ARCHITECTURES.iter().map(|(name, _)| *name).collect();
        format!("{text:?} is not one of {}", names.join(", "))
    })
}

/// Returns LXD's number for an architecture, if it has one.
pub fn lxd_number(name: &str) -> Option<i32> {
    let (_, aliases) = ARCHITECTURES.iter().find(|(known_name, _)| *known_name == name)?;
    aliases.first()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_becomes_the_one_of_the_kernel() {
        assert_eq!(["2", "amd64", "x86_64"].map(kernel_name), ["x86_64"; 3].map(Ok));
        assert_eq!(["x86_64", "aarch64", "vax"].map(lxd_number), [Some(2), Some(4), None]);
        assert!(kernel_name("vax").unwrap_err().contains("aarch64"));
    }
}
