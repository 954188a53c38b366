//! Screens of virtual machines.

/// The protocol in which a viewer gets a screen, with keyboard and mouse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScreenProtocol {
    /// SPICE: a viewer connects several times.
    Spice,
    /// RFB, which is what VNC viewers speak.
    Vnc,
}
