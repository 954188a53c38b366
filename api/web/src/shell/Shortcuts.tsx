import { Dialog, Facts } from "../ui";

/** Each entry is an effect and its keys. */
const SHORTCUTS = [
  ["Find an object, a page or an action", "Ctrl K"],
  ["Filter the table", "/"],
  ["Move between rows", "↑ ↓"],
  ["Select a row", "Space"],
  ["Select a range of rows", "Shift Space"],
  ["Open a row", "Enter"],
  ["Leave a terminal or screen", "Ctrl Shift Space"],
  ["Close a dialog or menu", "Esc"],
  ["Show this list", "?"],
] as const;

/** The dialog that lists the keyboard shortcuts. `Facts` renders a list of names and values. */
export function Shortcuts({ onClose }: { onClose: () => void }) {
  return (
    <Dialog title="Keyboard shortcuts" onClose={onClose}>
      <Facts items={SHORTCUTS.map(([effect, keys]) => [effect, <kbd key={keys}>{keys}</kbd>])} />
    </Dialog>
  );
}
