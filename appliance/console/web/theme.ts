// Light or dark: the system's choice until the user makes one.

import { createStore } from "./store";

const KEY = "plexus-theme";
const system = matchMedia("(prefers-color-scheme: dark)");
const theme = createStore("light");

function apply() {
  theme.set(localStorage.getItem(KEY) ?? (system.matches ? "dark" : "light"));
  document.documentElement.dataset.theme = theme.get();
}

system.addEventListener("change", apply);
apply();

export const useTheme = theme.useValue;

export function toggleTheme() {
  localStorage.setItem(KEY, theme.get() === "dark" ? "light" : "dark");
  apply();
}
