// The colour theme that the user has chosen. This file does not use React, because the HTML manual uses it too.

export type ThemeChoice = "system" | "light" | "dark";

export const THEME_KEY = "basalt.theme";
export const systemIsDark = matchMedia("(prefers-color-scheme: dark)");

export function applyTheme() {
  const storedChoice = localStorage.getItem(THEME_KEY);
  const choice: ThemeChoice = storedChoice === "light" || storedChoice === "dark" ? storedChoice : "system";
  const isDark = choice === "system" ? systemIsDark.matches : choice === "dark";
  document.documentElement.dataset.theme = isDark ? "dark" : "light";
  return { choice, dark: isDark } as const;
}
