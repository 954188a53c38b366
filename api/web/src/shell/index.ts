export { type Area, type PaletteEntry, paletteActions, type Requirements } from "./area";
export { Logo } from "./Logo";
export { ManualButton } from "./ManualButton";
export { Forbidden, NotFound } from "./Problems";
export { useProject } from "./project";
