// The colour theme as state that components can subscribe to. `applyTheme` reads the user's choice from local storage,
// applies it to the document, and returns the choice and whether the resulting theme is dark.
import { createStore } from "../store";
import { applyTheme, systemIsDark, THEME_KEY, type ThemeChoice } from "./stored-theme";

const theme = createStore(applyTheme());
systemIsDark.addEventListener("change", () => theme.set(applyTheme()));

export const useTheme = theme.useValue;

export function setTheme(choice: ThemeChoice) {
  localStorage.setItem(THEME_KEY, choice);
  theme.set(applyTheme());
}

/** Returns the current value of a design token (a CSS variable) such as `accent`, for drawing on a canvas. */
export function designToken(name: string): string {
  return getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
}
