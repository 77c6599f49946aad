import { createRoot } from "react-dom/client";
import { followOtherTabs } from "./api/token.ts";
import { App } from "./shell/App.tsx";
import { ErrorBoundary } from "./shell/Screens.tsx";
import { startDisplay } from "./state/display.ts";
import { refresh, startPolling } from "./state/live.ts";
import { startRouting } from "./state/route.ts";

startDisplay();
startRouting(refresh);
followOtherTabs(refresh);
startPolling();

const root = document.getElementById("root");
if (root) {
  createRoot(root).render(
    <ErrorBoundary>
      <App />
    </ErrorBoundary>,
  );
}
