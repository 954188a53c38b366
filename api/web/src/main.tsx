// The entry point of the web console.
// `./ui` is imported for its style sheets. `areas` are the groups of related pages, as listed in the side bar.
import "./ui";
import { QueryClientProvider } from "@tanstack/react-query";
import { RouterProvider } from "@tanstack/react-router";
import { lazy } from "react";
import { createRoot } from "react-dom/client";
import { keepSessionCurrent, queryClient } from "./api";
import { areas } from "./pages/areas";
import { createConsoleRouter } from "./shell/router";

const router = createConsoleRouter(
  areas,
  lazy(() => import("./pages/login/LoginPage")),
);
const root = document.getElementById("root");

keepSessionCurrent();
if (root)
  createRoot(root).render(
    <QueryClientProvider client={queryClient}>
      <RouterProvider router={router} />
    </QueryClientProvider>,
  );
