import { createRoot } from "react-dom/client";
import { App } from "./shell/App";
import { ErrorBoundary } from "./shell/Screens";
import { startDisplay } from "./state/display";
import { refresh, startPolling } from "./state/live";
import { startRouting } from "./state/route";

startDisplay();
startRouting(refresh);
startPolling();

const root = document.getElementById("root");
if (root) {
  createRoot(root).render(
    <ErrorBoundary>
      <App />
    </ErrorBoundary>,
  );
}
