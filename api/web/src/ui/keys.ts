import { useEffect, useEffectEvent } from "react";

/**
 * Handles a keyboard shortcut anywhere on the page, such as `/`, or `mod+k` for Ctrl or Command with K. Keys without a
 * modifier are ignored in text fields, dialogs and menus. All keys are ignored inside an element with
 * `data-keeps-keys`, such as a terminal.
 */
export function useShortcut(shortcut: string, run: () => void) {
  const handleKeyDown = useEffectEvent((event: KeyboardEvent) => {
    const hasModifier = event.ctrlKey || event.metaKey;
    if (`${hasModifier ? "mod+" : ""}${event.key}` !== shortcut || event.defaultPrevented) return;
    const inputSelectors = hasModifier
      ? ""
      : ", input:not([type=checkbox]), textarea, select, [role=dialog], [role=menu]";
    if (event.target instanceof Element && event.target.closest(`[data-keeps-keys]${inputSelectors}`)) return;
    event.preventDefault();
    run();
  });
  useEffect(() => {
    const listener = (event: KeyboardEvent) => handleKeyDown(event);
    window.addEventListener("keydown", listener);
    return () => window.removeEventListener("keydown", listener);
  }, []);
}
