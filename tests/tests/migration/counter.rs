//! A program that counts in the guest, and whose file shows what was lost.

use anyhow::{Context, Result, ensure};

/// The line with which the guest's init keeps the program running.
pub(super) const INIT: &str = "::respawn:/bin/sh /root/counter\n";

/// The program, `/root/counter`. It resumes from the last number in its file, and tags each number with the run that
/// wrote it: a number that was lost and rewritten produces a different line. `first` runs before the line is written,
/// and `saved` once it is on disk. Another file, `/root/begun`, holds the time of its last start.
pub(super) fn program(first: &str, saved: &str, pause: &str) -> String {
    format!(
        "echo > /root/begun\nrun=$(cat /proc/sys/kernel/random/uuid)\nn=$(tail -n 1 /root/count 2> /dev/null)\nn=${{n%% *}}\n\
         while :; do\nn=$((n + 1))\n{first}\necho $n $run >> /root/count\nsync /root/count\n{saved}\nsleep {pause}\ndone\n"
    )
}

/// What the program has written, without a line that it is writing now.
fn whole(text: &str) -> &str {
    &text[..text.rfind('\n').map_or(0, |end| end + 1)]
}

/// The last number that it has written. It leaves out none.
pub(super) fn last(text: &str) -> Result<u64> {
    let mut last = 0;
    for line in whole(text).lines() {
        let number: u64 = line.split(' ').next().unwrap_or_default().parse().with_context(|| format!("{line:?}"))?;
        ensure!(number == last + 1, "after {last} comes {number}");
        last = number;
    }
    Ok(last)
}

/// The run that has written the last line.
pub(super) fn run(text: &str) -> Option<&str> {
    whole(text).lines().next_back()?.split(' ').nth(1)
}
