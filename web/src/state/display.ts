/** The color theme, the size of the screen, and the open dialog. */

import { create } from "zustand";

const THEME_KEY = "trunkline.theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
/** The same breakpoint as in `styles/phone.css`. */
export const narrowScreen = matchMedia("(max-width: 820px)");

interface Display {
  theme: "light" | "dark";
  isPhone: boolean;
  dialog: "search" | "help" | "unlock" | null;
}

export const useDisplay = create<Display>(() => ({ theme: "light", isPhone: false, dialog: null }));

function update() {
  const chosen = localStorage.getItem(THEME_KEY);
  const theme = (chosen ? chosen === "dark" : prefersDark.matches) ? "dark" : "light";
  document.documentElement.dataset.theme = theme;
  useDisplay.setState({ theme, isPhone: narrowScreen.matches });
}

/** Switches the theme. Switching back to the system's theme follows the system again. */
export function toggleTheme() {
  const toDark = useDisplay.getState().theme === "light";
  if (toDark === prefersDark.matches) localStorage.removeItem(THEME_KEY);
  else localStorage.setItem(THEME_KEY, toDark ? "dark" : "light");
  update();
}

export const showDialog = (dialog: Display["dialog"]) => useDisplay.setState({ dialog });

export function startDisplay() {
  for (const query of [prefersDark, narrowScreen]) query.addEventListener("change", update);
  update();
}
