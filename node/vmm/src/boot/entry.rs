//! Finds the kernel that the boot loader of a disk would start: that of the first entry in GRUB's configuration, or of
//! the newest entry in the format of the Boot Loader Specification, which systemd-boot and Red Hat's GRUB use.

use std::cmp::Reverse;
use std::io::Read;

use super::disk::FileSystem;
use super::linux::LinuxBoot;

/// Paths of GRUB's configuration, on the root file system and on a separate `/boot`.
const GRUB_CONFIG_PATHS: [&str; 4] =
    ["/boot/grub/grub.cfg", "/grub/grub.cfg", "/boot/grub2/grub.cfg", "/grub2/grub.cfg"];
const LOADER_ENTRY_DIRECTORIES: [&str; 2] = ["/boot/loader/entries", "/loader/entries"];
/// The maximum number of bytes read from a configuration file.
const MAX_CONFIG_BYTES: u64 = 1 << 20;

#[derive(Debug, PartialEq, Eq, Default)]
struct BootEntry {
    kernel: String,
    initrds: Vec<String>,
    arguments: Vec<String>,
}

/// Parses the first entry of a `grub.cfg` or of a Boot Loader Specification file. Arguments and initrd paths that
/// contain variables are left out, because only GRUB knows their values.
fn parse_first_entry(text: &str) -> Option<BootEntry> {
    // Strips a device prefix, as in `($root)/vmlinuz`.
    let parse_path = |word: &str| word.rsplit(')').next().unwrap_or(word).trim_matches(['"', '\'']).to_owned();
    // A microVM's root disk is a virtio disk, even if the image expects SCSI.
    let parse_argument = |word: &str| (!word.contains('$')).then(|| word.replace("root=/dev/sda", "root=/dev/vda"));
    let mut entry = BootEntry::default();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("linux" | "linuxefi" | "linux16" | "}") if !entry.kernel.is_empty() => break,
            Some("linux" | "linuxefi" | "linux16") => {
                entry.kernel = parse_path(words.next()?);
                entry.arguments.extend(words.filter_map(parse_argument));
            }
            Some("initrd" | "initrdefi" | "initrd16") => {
                entry.initrds.extend(words.map(parse_path).filter(|initrd_path| !initrd_path.contains('$')))
            }
            Some("options") => entry.arguments.extend(words.filter_map(parse_argument)),
            _ => {}
        }
    }
    Some(entry).filter(|entry| !entry.kernel.is_empty())
}

/// Sorts names that contain versions, the newest first. Rescue and fallback entries come last.
fn sort_newest_first(mut names: Vec<String>) -> Vec<String> {
    let version_numbers =
        |name: &str| -> Vec<u64> { name.split(|c: char| !c.is_ascii_digit()).filter_map(|n| n.parse().ok()).collect() };
    names.sort_by_key(|name| (name.contains("rescue") || name.contains("fallback"), Reverse(version_numbers(name))));
    names
}

/// The paths of the configurations that a file system may have, the likeliest first.
fn config_paths(file_system: &FileSystem) -> Vec<String> {
    let entries = LOADER_ENTRY_DIRECTORIES.into_iter().flat_map(|directory| {
        let names = sort_newest_first(file_system.list(directory)).into_iter().filter(|name| name.ends_with(".conf"));
        names.map(move |name| format!("{directory}/{name}"))
    });
    let vendor_configs = file_system.list("/EFI").into_iter().map(|vendor| format!("/EFI/{vendor}/grub.cfg"));
    GRUB_CONFIG_PATHS.map(str::to_owned).into_iter().chain(entries).chain(vendor_configs).collect()
}

pub(super) fn find_default_kernel(file_systems: &[FileSystem]) -> Option<LinuxBoot<'_>> {
    file_systems.iter().find_map(|file_system| {
        config_paths(file_system).iter().find_map(|path| {
            let mut text = Vec::new();
            file_system.open(path)?.take(MAX_CONFIG_BYTES).read_to_end(&mut text).ok()?;
            let entry = parse_first_entry(&String::from_utf8_lossy(&text))?;
            // The kernel may be on another file system than the configuration.
            std::iter::once(file_system).chain(file_systems).find_map(|file_system| {
                let initrds = entry.initrds.iter().map(|path| file_system.open(path)).collect::<Option<_>>()?;
                Some(LinuxBoot {
                    kernel: file_system.open(&entry.kernel)?,
                    initrds,
                    arguments: entry.arguments.join(" "),
                })
            })
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe_first_entry(text: &str) -> String {
        let entry = parse_first_entry(text).unwrap();
        format!("{} | {} | {}", entry.kernel, entry.initrds.join(" "), entry.arguments.join(" "))
    }

    #[test]
    fn only_the_first_entry_is_parsed() {
        let grub = "function load_video {\n insmod all_video\n}\nmenuentry 'Debian' {\n\tlinux\t/boot/vmlinuz-6.1 \
                    root=/dev/sda2 ro $vt_handoff\r\n\tinitrd /boot/ucode.img ($root)/boot/initrd.img-6.1\n}\n\
                    menuentry 'Old' {\n linux /old\n initrd /older\n}";
        assert_eq!(
            describe_first_entry(grub),
            "/boot/vmlinuz-6.1 | /boot/ucode.img /boot/initrd.img-6.1 | root=/dev/vda2 ro"
        );
        let fedora = "title Fedora\noptions root=UUID=1 ro\nlinux /vmlinuz\ninitrd /initramfs.img $tuned_initrd\n";
        assert_eq!(describe_first_entry(fedora), "/vmlinuz | /initramfs.img | root=UUID=1 ro");
        assert_eq!(parse_first_entry("search.fs_uuid 1 root\nconfigfile $prefix/grub.cfg"), None);
    }

    #[test]
    fn versions_are_sorted_numerically() {
        let names = ["a-6.9.1.conf", "a-0-rescue.conf", "a-6.10.0.conf"].map(str::to_owned).to_vec();
        assert_eq!(sort_newest_first(names), ["a-6.10.0.conf", "a-6.9.1.conf", "a-0-rescue.conf"]);
    }
}
