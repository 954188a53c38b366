//! Consistency modes of routes: the state that a request is answered from, and the handling of concurrent changes to
//! one object.

/// How a route reads and changes the replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// Answers from this member's copy of the state, which may be slightly outdated.
    Local,
    /// Starts from the state as confirmed by a quorum.
    Confirmed,
    /// Changes parts of an object by merging them into the object as it is when the change is applied. If another
    /// change came first, the handler runs again.
    Merged,
    /// Like [`Consistency::Merged`], but the first attempt starts from this member's copy of the state. The command
    /// names the generation of the object that it was based on, and is refused if that generation is outdated.
    Optimistic,
    /// Changes an object whose commands carry no generation. The leader runs such changes one at a time, under the lock
    /// with the given name, which covers one collection of objects.
    Serialized(&'static str),
}
