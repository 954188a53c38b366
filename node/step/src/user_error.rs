//! The user-visible text of an error. Tenants see why their instance does not start, but not how the hosts are set up:
//! command lines and host paths stay in the member's log.

use std::collections::BTreeMap;
use std::path::Path;

use basalt_model::instance::Instance;
use basalt_model::reason::{Problem, Reason};
use basalt_model::{ClusterState, InstanceId, NodeId};

/// Paths that are shown unchanged. They are the same on every host, and the user may need them to understand an error.
const COMMON_PATHS: [&str; 3] = ["/dev/net/tun", "/sys/fs/cgroup", "/usr/share/OVMF"];
/// Directories whose direct entries may be shown, because their names are the same on every host.
const COMMON_DIRECTORIES: [&str; 2] = ["/dev", "/sbin"];
/// Directories whose whole trees may be shown. The first is the API's path prefix.
const COMMON_TREES: [&str; 5] = ["/1.0", "/etc", "/lib/modules", "/proc/sys", "/var/lib/cloud"];
/// Texts that follow a quoted command in the error of a host's program.
const FAILURE_MARKERS: [&str; 2] = [" failed (", " did not end within "];

/// Shortens each path of the host to its last component, and each failed command to its program. The paths in
/// `user_paths`, and those below them, are known to the user and stay unchanged.
pub fn redact(text: &str, user_paths: &[String]) -> String {
    let text = without_commands(text);
    let mut output = String::with_capacity(text.len());
    let mut rest = text.as_str();
    let mut previous_char = ' ';
    while let Some(next_char) = rest.chars().next() {
        let (visible_text, length) = match leading_path(rest, previous_char) {
            Some(path) if may_be_shown(path, user_paths) => (path, path.len()),
            // A user's path may contain characters that normally end a path, as in `/srv/Windows 11 (x64).iso`.
            Some(path) => match user_paths
                .iter()
                .find(|user_path| user_path.len() > path.len() && rest.starts_with(user_path.as_str()))
            {
                Some(user_path) => (user_path.as_str(), user_path.len()),
                None => (last_component(path), path.len()),
            },
            None => (&rest[..next_char.len_utf8()], next_char.len_utf8()),
        };
        output.push_str(visible_text);
        previous_char = rest[..length].chars().next_back().unwrap_or(next_char);
        rest = &rest[length..];
    }
    output
}

/// Redacts the problems of an instance or of its move, and returns them as a reason that the member `local_member` can
/// record in the replicated state.
pub fn recorded_reason(view: &ClusterState, id: InstanceId, local_member: NodeId, problems: &[Problem]) -> Reason {
    let user_paths = view.instances.get(&id).map(|instance| configured_paths(view, instance)).unwrap_or_default();
    redacted_reason(view, local_member, problems, &user_paths).for_level(view.feature_level)
}

/// Like [`recorded_reason`], for an error that is recorded only as text.
pub fn redact_for_record(view: &ClusterState, id: InstanceId, local_member: NodeId, text: &str) -> String {
    recorded_reason(view, id, local_member, &[Problem::other(text)]).to_string()
}

/// Like [`redact`], but if anything was removed, adds a hint that the log of `local_member` has the full text.
pub fn redact_with_hint(view: &ClusterState, local_member: NodeId, text: &str, user_paths: &[String]) -> String {
    redacted_reason(view, local_member, &[Problem::other(text)], user_paths).to_string()
}

fn redacted_reason(
    view: &ClusterState,
    local_member: NodeId,
    full_problems: &[Problem],
    user_paths: &[String],
) -> Reason {
    let problems: Vec<Problem> =
        full_problems.iter().map(|problem| Problem::new(problem.cause, redact(&problem.text, user_paths))).collect();
    // The member whose log has the full text, if anything was removed.
    let logged_on = if problems == full_problems {
        None
    } else {
        view.members.get(&local_member).map(|member| member.name.clone())
    };
    Reason::Problems { problems, logged_on }
}

/// Like [`redact`], for an error in the response to a request. Logs the full text.
pub fn redact_for_response(text: String) -> String {
    let redacted_text = redact(&text, &[]);
    if redacted_text != text {
        tracing::warn!(error = text, "a request failed; paths are omitted from the client's error");
    }
    redacted_text
}

/// Paths in the configuration of an instance.
pub fn configured_paths(view: &ClusterState, instance: &Instance) -> Vec<String> {
    let config = view.expanded_config(&instance.project, &instance.spec);
    let devices = view.expanded_devices(&instance.project, &instance.spec);
    let raw_keys = config.iter().filter(|(key, _)| key.starts_with("raw."));
    let words = raw_keys.flat_map(|(_, lines)| lines.split(|c: char| c.is_whitespace() || c == ','));
    let values = devices.values().flat_map(BTreeMap::values).map(String::as_str);
    // A path may have a prefix, as in `unix:/run/web.sock`.
    let paths = words.chain(values).filter_map(|text| text.find('/').map(|start| &text[start..]));
    // Exclude `/`, which would make every path visible.
    paths.filter(|path| Path::new(path).parent().is_some()).map(str::to_owned).collect()
}

/// Replaces failed commands by the names of their programs.
fn without_commands(text: &str) -> String {
    let mut output = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((leading_text, after_backtick)) = rest.split_once('`') {
        output.push_str(leading_text);
        match after_backtick.split_once('`') {
            Some((command, trailing_text))
                if FAILURE_MARKERS.iter().any(|marker| trailing_text.starts_with(marker)) =>
            {
                output.push_str(last_component(command.split(' ').next().unwrap_or_default()));
                rest = trailing_text;
            }
            Some(_) | None => {
                output.push('`');
                rest = after_backtick;
            }
        }
    }
    output + rest
}

/// Returns the path or quoted ZFS dataset at the start of `text`, if one can begin after `previous_char`.
fn leading_path(text: &str, previous_char: char) -> Option<&str> {
    if !previous_char.is_whitespace() && !"\"'(=:[<,".contains(previous_char) {
        return None;
    }
    let quoted_text = matches!(previous_char, '"' | '\'')
        .then(|| text.split_once(previous_char))
        .flatten()
        .map(|(quoted_text, _)| quoted_text);
    if previous_char == '\''
        && let Some(dataset) = quoted_text
        && is_dataset(dataset)
    {
        return Some(dataset);
    }
    let path = match quoted_text {
        Some(quoted_text) => quoted_text,
        None => {
            let ends_path = |c: char| c.is_whitespace() || "\"'`),;]>".contains(c);
            text[..text.find(ends_path).unwrap_or(text.len())].trim_end_matches([':', '.'])
        }
    };
    let relative_path = path.strip_prefix('/')?;
    // Skip `https://…`, and paths with a single component, such as the `/64` of a network: they reveal nothing.
    (!relative_path.starts_with('/') && relative_path.trim_end_matches('/').contains('/')).then_some(path)
}

/// Whether a quoted text is a ZFS dataset, as in `'tank/basalt/c1'`.
fn is_dataset(quoted_text: &str) -> bool {
    let is_dataset_char = |c: char| c.is_ascii_alphanumeric() || "/-_.@%".contains(c);
    quoted_text.starts_with(|c: char| c.is_ascii_alphabetic())
        && quoted_text.contains('/')
        && quoted_text.chars().all(is_dataset_char)
}

fn last_component(path: &str) -> &str {
    path.trim_end_matches('/').rsplit('/').next().unwrap_or(path)
}

fn may_be_shown(path: &str, user_paths: &[String]) -> bool {
    let mut trees = COMMON_TREES.into_iter().chain(user_paths.iter().map(String::as_str));
    let path = Path::new(path);
    let directory = path.parent();
    COMMON_PATHS.iter().any(|common_path| path == Path::new(common_path))
        || COMMON_DIRECTORIES.iter().any(|common_path| directory == Some(Path::new(common_path)))
        || trees.any(|tree| path.starts_with(tree))
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::{self, map};

    use super::*;

    #[test]
    fn users_are_shown_no_paths_of_the_host() {
        for (text, reported) in [
            (
                "lxc-start c1 20240611093012.417 ERROR    conf - ../src/lxc/conf.c:mount_entry:2446 - Permission denied - \
                 Failed to mount \"/var/lib/basalt/x y/rootfs\" on \"/usr/lib/x86_64-linux-gnu/lxc/rootfs/\"",
                "lxc-start c1 20240611093012.417 ERROR    conf - ../src/lxc/conf.c:mount_entry:2446 - Permission denied - \
                 Failed to mount \"rootfs\" on \"rootfs\"",
            ),
            (
                "pool default: clone: `/sbin/zfs clone -o x=/srv tank/basalt/i/1@s tank/basalt/v/2` failed (exit status: \
                 1): cannot create 'tank/basalt/v/2': dataset already exists",
                "pool default: clone: zfs failed (exit status: 1): cannot create '2': dataset already exists",
            ),
            ("`mkfs.ext4 /dev/zvol/t/1` did not end within 60s", "mkfs.ext4 did not end within 60s"),
            (
                "qemu: -drive file=/var/lib/basalt/disk.raw,if=none: Could not open /var/lib/basalt/disk.raw: No space",
                "qemu: -drive file=disk.raw,if=none: Could not open disk.raw: No space",
            ),
            ("cannot connect to unix:/run/basalt/x.sock", "cannot connect to unix:x.sock"),
            ("/srv/basalt/pool/1: prepare disk: Input/output error", "1: prepare disk: Input/output error"),
        ] {
            assert_eq!(redact(text, &[]), reported);
        }
    }

    #[test]
    fn paths_that_the_user_has_written_stay() {
        let mut instance = testing::instance("c1");
        instance.spec.config = map(&[("raw.lxc", "lxc.mount.entry = /srv/my opt/my none bind")]);
        instance.spec.devices = [("web".to_owned(), map(&[("listen", "unix:/run/web.sock")]))].into();
        let user_paths = configured_paths(&ClusterState::default(), &instance);
        let text = "the line lxc.mount.entry = /srv/my/a opt/my: no; unix:/run/web.sock: Address already in use";
        assert_eq!(redact(text, &user_paths), text);
        assert_eq!(redact("/srv/pool/1", &user_paths), "1");
        let missing = "device cd: /srv/iso/Windows 11 (x64).iso: No such file or directory";
        assert_eq!(redact(missing, &["/srv/iso/Windows 11 (x64).iso".into()]), missing);
    }

    #[test]
    fn other_text_stays_as_it_is() {
        for text in [
            "device data: /srv/data/sub: No such file or directory",
            "https://images.example/streams/v1/index.json: 10.0.0.0/24 and fd00::/64 don't answer/reply",
            "no access to /dev/kvm: run `basalt info`, or ask in/out; images:debian/12 isn't 'images:debian/12'",
            "limits.memory: 1 / 2, ` and ü; limits.cpu.allowance=25ms/100ms; a /64 at /data, or at \"/mnt\"",
            "/1.0/exec: no valid answer; cannot set x=1; where /proc/sys is read-only, neither /dev/zfs nor /dev/fuse",
            "",
        ] {
            assert_eq!(redact(text, &["/srv/data".into()]), text);
        }
    }
}
