//! Reads `/proc` to recognise the processes that outlive the agent.

use basalt_runtime::fs;

/// Whether a process is in the calling thread's namespace of this kind, such as `net`.
pub(crate) fn is_in_same_namespace(pid: i32, kind: &str) -> bool {
    // Not /proc/self: namespaces belong to threads, and the calling thread's are the ones that count.
    let thread_namespace = fs::read_link(format!("/proc/thread-self/ns/{kind}"));
    let process_namespace = fs::read_link(format!("/proc/{pid}/ns/{kind}"));
    matches!((thread_namespace, process_namespace), (Ok(a), Ok(b)) if a == b)
}

/// Splits the content of `cmdline` or `environ`.
pub(crate) fn split_nul_separated(bytes: &[u8]) -> Vec<String> {
    let bytes = bytes.trim_suffix(b"\0");
    bytes.split(|&byte| byte == 0).map(|word| String::from_utf8_lossy(word).into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn argument_lists_keep_empty_arguments() {
        assert_eq!(split_nul_separated(b"dnsmasq\0--conf-file=\0\0x\0"), ["dnsmasq", "--conf-file=", "", "x"]);
    }
}
