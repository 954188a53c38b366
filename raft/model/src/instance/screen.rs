//! Screens of virtual machines.

/// The protocol of a graphical console.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScreenProtocol {
    /// SPICE, for which a viewer opens several connections.
    Spice,
    /// RFB, the protocol of VNC viewers.
    Vnc,
}
