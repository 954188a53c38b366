// The parts of the shell that pages may import. The shell is the console's frame around the pages.

// An `Area` is a group of related pages. It registers its routes, its navigation entries and its entries in the command
// palette. `Requirements` are the conditions under which a page or a navigation entry is shown.
export { type Area, type PaletteEntry, paletteActions, type Requirements } from "./area";
export { Logo } from "./Logo";
// A button that opens the user manual.
export { ManualButton } from "./ManualButton";
export { Forbidden, NotFound } from "./Problems";
export { useProject } from "./project";
