// Builds the router from the routes that the areas (directories of related pages) register.
import { createRootRoute, createRoute, createRouter, Outlet, useLocation } from "@tanstack/react-router";
import { type ComponentType, lazy, Suspense, useEffect } from "react";
import { useAccess } from "../api";
import { BASE_PATH, history, navigate, Skeleton } from "../ui";
import { type Area, meetsRequirements, type PageRoute } from "./area";
import { Frame } from "./Frame";
import { Crashed, Forbidden, NotFound } from "./Problems";
import { useProject } from "./project";
import { type LoginPage, Session } from "./Session";

/**
 * Wraps a page so that it is shown only if the server has the API extension that the page requires, and the user has
 * the page's permission and may view the selected project.
 */
function guardedPage(route: PageRoute): () => React.ReactNode {
  const Content = lazy(route.load);
  return function Guarded() {
    const permissions = useAccess();
    const { project } = useProject();
    const path = useLocation({ select: (location) => location.pathname });
    if (route.extension && !permissions.hasExtension(route.extension)) return <NotFound />;
    if (!meetsRequirements(route, permissions)) return <Forbidden />;
    const isProjectForbidden =
      permissions.projects.length > 0 && !permissions.projects.includes(project) && !permissions.can("view");
    if (route.need && isProjectForbidden) return <Forbidden />;
    // The key remounts the page, so that no form input or terminal is carried over to another object.
    return (
      <Suspense
        fallback={
          <div className="page">
            <Skeleton />
          </div>
        }
      >
        <Content key={`${project} ${path}`} />
      </Suspense>
    );
  };
}

/** Returns the component for `/`, which redirects to the first page that the identity may see. */
function startPage(areas: Area[]): ComponentType {
  return function Start() {
    const permissions = useAccess();
    const firstEntry = areas
      .flatMap((area) => area.nav ?? [])
      .find((entry) => entry.section !== "account" && meetsRequirements(entry, permissions));
    useEffect(() => firstEntry && navigate(firstEntry.to, { replace: true }), [firstEntry]);
    return firstEntry ? null : <Forbidden />;
  };
}

export function createConsoleRouter(areas: Area[], Login: LoginPage) {
  const root = createRootRoute({
    component: () => (
      <Session Login={Login}>
        <Outlet />
      </Session>
    ),
  });
  // `Frame` adds the top bar and the side bar. Pages marked `bare`, such as a terminal in its own window, have neither.
  const framedLayout = createRoute({
    getParentRoute: () => root,
    id: "framed",
    component: () => (
      <Frame areas={areas}>
        <Outlet />
      </Frame>
    ),
  });
  const bareLayout = createRoute({
    getParentRoute: () => root,
    id: "bare",
    component: () => (
      <main className="content bare">
        <Outlet />
      </main>
    ),
  });
  const Start = startPage(areas);
  const pages = areas.flatMap((area) => area.routes);
  const routesUnder = (parent: typeof framedLayout | typeof bareLayout) =>
    pages
      .filter((page) => Boolean(page.bare) === (parent === bareLayout))
      .map((page) =>
        createRoute({
          getParentRoute: () => parent,
          path: page.path,
          component: guardedPage(page),
          staticData: { page },
        }),
      );
  const fallbackRoutes = [
    createRoute({ getParentRoute: () => framedLayout, path: "/", component: () => <Start /> }),
    // The path `$` matches every URL that no other route matches.
    createRoute({ getParentRoute: () => framedLayout, path: "$", component: NotFound }),
  ];
  return createRouter({
    routeTree: root.addChildren([
      framedLayout.addChildren([...routesUnder(framedLayout), ...fallbackRoutes]),
      bareLayout.addChildren(routesUnder(bareLayout)),
    ]),
    history,
    basepath: BASE_PATH,
    defaultErrorComponent: Crashed,
    // Query parameters are text; by default, the router would read them as JSON.
    parseSearch: (search) => Object.fromEntries(new URLSearchParams(search)),
    stringifySearch: (search) => `?${new URLSearchParams(search)}`.replace(/\?$/, ""),
  });
}
