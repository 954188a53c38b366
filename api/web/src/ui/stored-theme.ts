// The theme that the user has chosen. Without React, as the manual uses it too.

export type ThemeChoice = "system" | "light" | "dark";

export const THEME_KEY = "basalt.theme";
export const systemIsDark = matchMedia("(prefers-color-scheme: dark)");

export function applyTheme() {
  const stored = localStorage.getItem(THEME_KEY);
  const choice: ThemeChoice = stored === "light" || stored === "dark" ? stored : "system";
  const dark = choice === "system" ? systemIsDark.matches : choice === "dark";
  document.documentElement.dataset.theme = dark ? "dark" : "light";
  return { choice, dark } as const;
}
