import { createRootRoute, createRoute, createRouter, Outlet, useLocation } from "@tanstack/react-router";
import { type ComponentType, lazy, Suspense, useEffect } from "react";
import { useAccess } from "../api";
import { BASE, history, navigate, Skeleton } from "../ui";
import { type Area, type PageRoute, passes } from "./area";
import { Frame } from "./Frame";
import { Crashed, Forbidden, NotFound } from "./Problems";
import { useProject } from "./project";
import { type LoginPage, Session } from "./Session";

function guarded(route: PageRoute): () => React.ReactNode {
  const Content = lazy(route.load);
  return function Guarded() {
    const access = useAccess();
    const { project } = useProject();
    const path = useLocation({ select: (location) => location.pathname });
    if (route.extension && !access.has(route.extension)) return <NotFound />;
    if (!passes(route, access)) return <Forbidden />;
    const foreign = access.projects.length > 0 && !access.projects.includes(project) && !access.can("view");
    if (route.need && foreign) return <Forbidden />;
    // With the key, no input or terminal is carried over to another object.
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

/** Opens the first page that the identity may see. */
function start(areas: Area[]): ComponentType {
  return function Start() {
    const access = useAccess();
    const first = areas
      .flatMap((area) => area.nav ?? [])
      .find((entry) => entry.section !== "account" && passes(entry, access));
    useEffect(() => first && navigate(first.to, { replace: true }), [first]);
    return first ? null : <Forbidden />;
  };
}

export function createConsole(areas: Area[], Login: LoginPage) {
  const root = createRootRoute({
    component: () => (
      <Session Login={Login}>
        <Outlet />
      </Session>
    ),
  });
  const framed = createRoute({
    getParentRoute: () => root,
    id: "framed",
    component: () => (
      <Frame areas={areas}>
        <Outlet />
      </Frame>
    ),
  });
  const bare = createRoute({
    getParentRoute: () => root,
    id: "bare",
    component: () => (
      <main className="content bare">
        <Outlet />
      </main>
    ),
  });
  const Start = start(areas);
  const pages = areas.flatMap((area) => area.routes);
  const under = (parent: typeof framed | typeof bare) =>
    pages
      .filter((page) => Boolean(page.bare) === (parent === bare))
      .map((page) =>
        createRoute({ getParentRoute: () => parent, path: page.path, component: guarded(page), staticData: { page } }),
      );
  const rest = [
    createRoute({ getParentRoute: () => framed, path: "/", component: () => <Start /> }),
    createRoute({ getParentRoute: () => framed, path: "$", component: NotFound }),
  ];
  return createRouter({
    routeTree: root.addChildren([framed.addChildren([...under(framed), ...rest]), bare.addChildren(under(bare))]),
    history,
    basepath: BASE,
    defaultErrorComponent: Crashed,
    // Parameters are text; by default, the router would read them as JSON.
    parseSearch: (search) => Object.fromEntries(new URLSearchParams(search)),
    stringifySearch: (search) => `?${new URLSearchParams(search)}`.replace(/\?$/, ""),
  });
}
