//! Waits for operations and shows their progress; Ctrl-C cancels them. Progress is only shown on a terminal and on
//! standard error, so that programs can read standard output.

use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use basalt_client::{Client, Progress};
use basalt_types::operation::Operation;
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

use crate::text::escape_controls;

/// Whether `--quiet` is set.
static IS_HIDDEN: AtomicBool = AtomicBool::new(false);

/// Hides all further progress output.
pub(crate) fn hide() {
    IS_HIDDEN.store(true, Ordering::Relaxed);
}

fn is_shown() -> bool {
    io::stderr().is_terminal() && !IS_HIDDEN.load(Ordering::Relaxed)
}

fn set_template(bar: &ProgressBar, template: &str) {
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
}

/// Waits for `operation` with `activity` as the progress message. Ctrl-C cancels the operation if it can be cancelled.
pub(crate) async fn wait_for(client: &Client, operation: &Operation, activity: &str) -> Result<Operation> {
    let bar = spinner(activity);
    let operation_bar = bar.clone();
    let wait_task = async move {
        if operation_bar.is_hidden() {
            return client.wait(operation).await;
        }
        let show_progress = |operation_state: &Operation| {
            if let Some(text) = progress_text(operation_state) {
                let percentage = parse_percent(&text);
                set_template(
                    &operation_bar,
                    if percentage.is_some() { "{spinner} {bar:20} {msg}" } else { "{spinner} {msg}" },
                );
                operation_bar.set_length(100);
                operation_bar.set_position(percentage.unwrap_or_default());
                operation_bar.set_message(format!("{activity}: {text}"));
            }
        };
        client.wait_with_progress(operation, show_progress).await
    };
    let wait_task = Box::pin(wait_task);
    let ctrl_c = tokio::signal::ctrl_c();
    let result = tokio::select! {
        result = wait_task => result.map_err(anyhow::Error::from),
        _ = ctrl_c => cancel(client, operation).await,
    };
    bar.finish_and_clear();
    result
}

async fn cancel(client: &Client, operation: &Operation) -> Result<Operation> {
    let id = &operation.id;
    let current_state = client.operation(id).await?;
    if !current_state.may_cancel {
        bail!("the operation cannot be cancelled and is still running: see `basalt operation show {id}`");
    }
    client.cancel_operation(id).await?;
    tokio::select! {
        result = Box::pin(client.wait(operation)) => Ok(result?),
        _ = tokio::signal::ctrl_c() => bail!("still cancelling the operation: see `basalt operation show {id}`"),
    }
}

/// The progress in the metadata of an operation: the value of any key that ends in `_progress`.
fn progress_text(operation: &Operation) -> Option<String> {
    let metadata = operation.metadata.as_ref()?;
    let (_, value) = metadata.iter().find(|(key, _)| key.ends_with("_progress"))?;
    value.as_str().map(|text| escape_controls(text).into_owned())
}

/// Extracts the percentage from a text such as `rootfs: 42% (3.40MB/s)`.
fn parse_percent(text: &str) -> Option<u64> {
    text.split_whitespace().find_map(|word| word.strip_suffix('%')?.parse().ok())
}

pub(crate) fn spinner(activity: &str) -> ProgressBar {
    if !is_shown() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new_spinner().with_message(activity.to_owned());
    bar.enable_steady_tick(Duration::from_millis(120));
    bar
}

/// A progress bar for a transfer, and the callback that updates it.
pub(crate) fn transfer_bar(activity: &str) -> (ProgressBar, Progress) {
    let bar = if is_shown() { ProgressBar::new(0) } else { ProgressBar::hidden() };
    set_template(&bar, "{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec}, {eta} left");
    bar.set_message(activity.to_owned());
    let shared_bar = Arc::new(Mutex::new(bar.clone()));
    let on_progress: Progress = Box::new(move |transferred_bytes, total_bytes| {
        let bar = shared_bar.lock();
        bar.set_length(total_bytes);
        bar.set_position(transferred_bytes);
    });
    (bar, on_progress)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_that_ends_in_progress_is_shown() {
        let metadata =
            serde_json::json!({"fingerprint": "x", "create_instance_from_image_unpack_progress": "Unpacking: 40%"});
        let operation = Operation { metadata: metadata.as_object().cloned(), ..Operation::default() };
        assert_eq!(progress_text(&operation).as_deref(), Some("Unpacking: 40%"));
        assert_eq!(progress_text(&Operation::default()), None);
        assert_eq!(["Copying to b: 42% (3.40MB/s), 5s left", "Copying to b"].map(parse_percent), [Some(42), None]);
    }
}
