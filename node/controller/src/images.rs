//! Images from other servers: removes cached images that have been unused for too long, and updates images with
//! `auto_update`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_model::command::ImageCommand;
use basalt_model::image::Image;
use basalt_model::{Command, ImageKey, StateView, Timestamp, keys};
use basalt_runtime::clock::Clock;
use basalt_service::{TaskContext, pull};

use crate::{Controller, Wake};

/// Time between two passes.
const PERIOD: Duration = Duration::from_secs(60);
/// How long a new leader waits before it first queries image servers. If it waited a full update interval, images
/// would never be updated in a cluster whose leader changes more often than once per interval.
const INITIAL_DELAY: Duration = Duration::from_secs(300);

/// Expires and updates images.
#[derive(Debug)]
pub struct ImageUpdates {
    task_context: Arc<TaskContext>,
    clock: Clock,
    /// When the next round begins. A round checks every image with `auto_update` once.
    next_round_at: Option<Instant>,
    /// Images still to check in this round. Each pass checks only one image, because updates are not urgent, and this
    /// member may stop being the leader between two images.
    unchecked_images: Vec<ImageKey>,
}

impl ImageUpdates {
    /// Creates the controller. It runs each check for a newer image as an operation in `tasks`, where users can see it.
    pub fn new(tasks: Arc<TaskContext>, clock: Clock) -> Self {
        ImageUpdates { task_context: tasks, clock, next_round_at: None, unchecked_images: Vec::new() }
    }

    /// Starts a round when one is due.
    fn start_round_if_due(&mut self, view: &StateView) {
        let Some(interval) = interval(view) else { return };
        let now = Instant::now();
        if now >= *self.next_round_at.get_or_insert_with(|| now + INITIAL_DELAY.min(interval)) {
            self.next_round_at = Some(now + interval);
            self.unchecked_images =
                view.images.values().filter(|i| i.auto_update && i.update_source.is_some()).map(Image::id).collect();
        }
    }
}

#[async_trait]
impl Controller for ImageUpdates {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        if self.unchecked_images.is_empty() {
            remove_expired_images(&self.task_context, view, self.clock.now()).await;
            self.start_round_if_due(view);
        }
        let Some(image) = self.unchecked_images.pop() else { return Wake::after(PERIOD) };
        if view.images.contains_key(&image)
            && let Err(error) = pull::refresh_in_operation(&self.task_context, &image).await
        {
            tracing::warn!(%image, %error, "cannot check for a newer image");
        }
        Wake::after(if self.unchecked_images.is_empty() { PERIOD } else { Duration::ZERO })
    }

    fn reset_as_follower(&mut self) {
        self.next_round_at = None;
        self.unchecked_images = Vec::new();
    }
}

/// Returns the time between two update rounds; `None` disables them.
fn interval(view: &StateView) -> Option<Duration> {
    let hours = keys::cluster::IMAGES_AUTO_UPDATE_INTERVAL.of(&view.config);
    (hours > 0).then(|| Duration::from_secs(hours * 3600))
}

async fn remove_expired_images(tasks: &TaskContext, view: &StateView, now: Timestamp) {
    for (image, unused_since) in expired_images(view.images.values(), |image| expiry_days(view, image), now) {
        tracing::info!(%image, "removing an unused cached image");
        let command = ImageCommand::Expire { image, unused_since };
        if let Err(error) = tasks.cluster.propose(Command::Image(command)).await {
            tracing::debug!(%error, "cannot remove a cached image yet");
        }
    }
}

/// Returns the days for which a cached image may be unused.
fn expiry_days(state: &basalt_model::ClusterState, image: &Image) -> u64 {
    let project = state.projects.get(&image.id().project);
    let project_days = project.and_then(|project| keys::project::IMAGES_REMOTE_CACHE_EXPIRY.of(&project.config));
    project_days.unwrap_or_else(|| keys::cluster::IMAGES_REMOTE_CACHE_EXPIRY.of(&state.config))
}

/// Returns the cached images that have been unused for `max_unused_days`, each with the time of its last use. A limit
/// of 0 disables the expiry.
fn expired_images<'a>(
    images: impl Iterator<Item = &'a Image> + 'a,
    max_unused_days: impl Fn(&Image) -> u64 + 'a,
    now: Timestamp,
) -> impl Iterator<Item = (ImageKey, Timestamp)> + 'a {
    let is_expired = move |image: &&Image| {
        max_unused_days(image) > 0 && now >= image.last_use().plus_secs(max_unused_days(image) * 86_400)
    };
    images.filter(|image| image.cached).filter(is_expired).map(|image| (image.id(), image.last_use()))
}

#[cfg(test)]
mod tests {
    use basalt_model::testing;

    use super::*;

    fn image(digit: &str, cached: bool, uploaded_at: u64, last_used_at: u64) -> Image {
        let uploaded_at = Timestamp(uploaded_at);
        let last_used_at = Timestamp(last_used_at);
        Image { cached, uploaded_at, last_used_at, auto_update: true, ..testing::image(digit) }
    }

    #[test]
    fn a_project_can_have_its_own_expiry() {
        let mut state = basalt_model::ClusterState::default();
        let image = image("1", true, 0, 0);
        let mut project = testing::project(image.id().project.as_str());
        state.config = testing::map(&[("images.remote_cache_expiry", "3")]);
        assert_eq!(expiry_days(&state, &image), 3);
        project.config = testing::map(&[("images.remote_cache_expiry", "0")]);
        state.projects.insert(project.name.clone(), project);
        assert_eq!(expiry_days(&state, &image), 0);
    }

    #[test]
    fn only_cached_images_that_were_long_unused_expire() {
        // In microseconds. A last use at time 0 means that the image was never used.
        const DAY: u64 = 86_400_000_000;
        let images = [
            image("1", true, DAY, 0),
            image("2", true, DAY, 5 * DAY),
            image("3", false, DAY, 0),
            image("4", true, 5 * DAY, 0),
            image("5", true, 5 * DAY, DAY),
        ];
        let gone = |days: u64, now: u64| -> Vec<char> {
            let found = expired_images(images.iter(), |_| days, Timestamp(now));
            found.map(|(image, _)| image.name.as_str().chars().next().unwrap()).collect()
        };
        assert_eq!(gone(3, 4 * DAY), ['1', '5'], "a newer version inherits when its forerunner was used");
        assert_eq!(gone(3, 4 * DAY - 1), Vec::<char>::new());
        assert_eq!(gone(3, 8 * DAY), ['1', '2', '4', '5']);
        assert_eq!(gone(0, 99 * DAY), Vec::<char>::new());
    }
}
