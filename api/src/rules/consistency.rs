//! Consistency rules: the state that a request is answered from, and the handling of concurrent changes to one object.

/// Rule for reading and changing the replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// Answers from this member's copy, which may be slightly outdated.
    Local,
    /// Starts from the state as confirmed by a quorum.
    Confirmed,
    /// Changes parts of an object by merging them into the object as it is when the change is applied. If another
    /// change came first, the handler runs again.
    Merged,
    /// [`Consistency::Merged`], but the first attempt starts from this member's copy. The command names the generation
    /// that it was based on, and is refused if that generation is outdated.
    Optimistic,
    /// Changes an object whose commands name no generation: the leader runs changes to one collection one at a time.
    Serialized(&'static str),
}
