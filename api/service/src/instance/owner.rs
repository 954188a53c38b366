//! Finds an instance for a request that only its owner can answer, and checks that its guest is running.

use basalt_model::instance::{Instance, Phase};

use crate::call::Call;
use crate::error::Error;

impl Call {
    /// Returns the instance if this member owns it. An instance that is unknown here, or has no owner yet, may just
    /// have been created or placed through another member. So in both cases, the view is first brought up to date
    /// through the quorum, and only then is an error returned.
    ///
    /// # Errors
    /// The instance does not exist, has no owner, or is on another member ([`Error::ForwardTo`], which forwards the
    /// request); or the request can change something (`can_write`), and the change would be lost because the root file
    /// system is being replaced.
    pub async fn find_instance_or_forward(&mut self, name: &str) -> Result<Instance, Error> {
        if !self.find_instance(name).is_ok_and(|instance| instance.placement.owner().is_some()) {
            self.refresh_with_quorum().await?;
        }
        let instance = self.find_instance(name)?;
        let replacement = match instance.pending.refresh {
            Some(_) => Some("refreshed"),
            None => instance.is_being_rebuilt().then_some("rebuilt"),
        };
        if self.parameters.can_write
            && let Some(replacement) = replacement
        {
            return Err(Error::Conflict(format!("Instance {name:?} is being {replacement}: wait for that to finish")));
        }
        let (owner, _) =
            instance.placement.owner().ok_or_else(|| Error::Refused("the instance is not on a member yet".into()))?;
        self.forward_unless_local(owner).map(|()| instance)
    }
}

/// Returns an error if the instance's guest is not running. The view is first brought up to date through the quorum,
/// because another member may already have told the client of a start that this member has not applied yet.
pub async fn require_running(call: &mut Call, name: &str, instance: &Instance) -> Result<(), Error> {
    if check_running(instance).is_ok() {
        return Ok(());
    }
    call.refresh_with_quorum().await?;
    check_running(&call.find_instance(name)?)
}

fn check_running(instance: &Instance) -> Result<(), Error> {
    match instance.phase() {
        Some(Phase::Running) => Ok(()),
        Some(Phase::Frozen) => Err(Error::Refused("Instance is frozen".into())),
        // `Failed` means that a request such as a start or stop has failed. That does not show whether the guest runs,
        // so this request is passed on to the guest.
        Some(Phase::Failed) => Ok(()),
        Some(Phase::Stopped) | None => Err(Error::Refused("Instance is not running".into())),
    }
}
