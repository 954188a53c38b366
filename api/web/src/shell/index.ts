export { type Area, type Gate, offers, type PaletteEntry } from "./area";
export { Logo } from "./Logo";
export { ManualButton } from "./ManualButton";
export { Forbidden, NotFound } from "./Problems";
export { useProject } from "./project";
