// The building blocks of a page's layout. Text may come from users or guests, so `escapeInvisible` (for a string) and
// `escapeInvisibleInNode` (for a React node) replace its control and bidirectional characters with visible escapes.
import { Fragment, type ReactNode, Suspense, useEffect, useRef } from "react";
import { Tabs as AriaTabs, Tab, TabList, TabPanel } from "react-aria-components";
import { Skeleton } from "./Feedback";
import { escapeInvisible } from "./format";
import { href } from "./href";
import { currentPath, Link, navigate, useSearchParam } from "./location";
import { Badge } from "./Status";
import { classes, escapeInvisibleInNode, None } from "./Text";

/** An entry of a list that may be left out with `condition && entry`. */
export type Maybe<T> = T | false | null | undefined | "";

export function withoutFalsy<T>(entries: readonly Maybe<T>[]): T[] {
  return entries.filter((entry): entry is T => Boolean(entry));
}

interface PageProps {
  title: string;
  /** Breadcrumbs: links to the parent pages. */
  crumbs?: { label: string; to: string }[];
  /** Beside the title: a `Status`, badges. */
  status?: ReactNode;
  description?: ReactNode;
  /** One main button and a menu. */
  actions?: ReactNode;
  children?: ReactNode;
}

/** The frame of every page. A child with the class `fill` takes the remaining height. */
export function Page({ title, crumbs, status, description, actions, children }: PageProps) {
  useEffect(() => {
    document.title = `${escapeInvisible(title)} · Basalt`;
  }, [title]);
  return (
    <div className="page">
      <div className="page-head">
        <div className="page-title">
          {crumbs && (
            <nav className="crumbs" aria-label="Breadcrumbs">
              {crumbs.map(({ label, to }) => (
                <Fragment key={to}>
                  <Link to={to}>{label}</Link>
                  <span aria-hidden>/</span>
                </Fragment>
              ))}
            </nav>
          )}
          <div className="row wrap">
            <h1>{escapeInvisible(title)}</h1>
            {status}
          </div>
          {description && <p className="muted">{escapeInvisibleInNode(description)}</p>}
        </div>
        {actions && <div className="row wrap">{actions}</div>}
      </div>
      {children}
    </div>
  );
}

export interface TabSpec {
  id: string;
  label: string;
  count?: number | undefined;
  /** Mounted only while the tab is open; may be a lazy component. */
  content: ReactNode;
}

/**
 * Tabs whose selection is stored in the URL as `?tab=ID`. Switching tabs drops the page's search parameters, except
 * those in `keep`.
 */
export function Tabs({ tabs, keep }: { tabs: Maybe<TabSpec>[]; keep?: Record<string, string | undefined> }) {
  const shownTabs = withoutFalsy(tabs);
  const [tabParam] = useSearchParam("tab");
  const openTab = shownTabs.find((tab) => tab.id === tabParam) ?? shownTabs[0];
  const tabList = useRef<HTMLDivElement>(null);
  // On a narrow screen, the tab that a link names may be out of view.
  useEffect(() => {
    if (tabParam)
      tabList.current?.querySelector("[aria-selected=true]")?.scrollIntoView({ block: "nearest", inline: "nearest" });
  }, [tabParam]);
  if (!openTab) return null;
  // `href([], ...)` returns "/?...", from which the slash is removed.
  const queryFor = (tab: string) => href([], { ...keep, tab }).slice(1);
  const chooseTab = (id: string | number) => id !== openTab.id && navigate(currentPath() + queryFor(String(id)));
  return (
    <AriaTabs className="tabs" selectedKey={openTab.id} onSelectionChange={chooseTab} keyboardActivation="manual">
      <TabList ref={tabList} className="tab-list" aria-label="Sections">
        {shownTabs.map(({ id, label, count }) => (
          <Tab key={id} id={id} className="tab">
            {label}
            {count ? <Badge>{count}</Badge> : null}
          </Tab>
        ))}
      </TabList>
      <TabPanel key={openTab.id} id={openTab.id} className="tab-panel stack">
        <Suspense fallback={<Skeleton />}>{openTab.content}</Suspense>
      </TabPanel>
    </AriaTabs>
  );
}

/** A titled box. `flush` removes the padding, for a table. Buttons in `actions` should be `compact`. */
export function Panel({
  title,
  actions,
  flush,
  children,
}: {
  title: string;
  actions?: ReactNode;
  flush?: boolean;
  children: ReactNode;
}) {
  return (
    <section className="panel">
      <div className="panel-head row wrap">
        <h2 className="grow">{escapeInvisible(title)}</h2>
        {actions}
      </div>
      <div className={classes("panel-body stack", flush && "flush")}>{children}</div>
    </section>
  );
}

/** A list of names and values. An empty value is shown as a dash. `mono` selects a fixed-width font. */
export function Facts({ items, mono }: { items: Maybe<readonly [string, ReactNode]>[]; mono?: boolean }) {
  return (
    <dl className={classes("facts", mono && "mono")}>
      {withoutFalsy(items).map(([name, value]) => (
        <Fragment key={name}>
          <dt>{escapeInvisible(name)}</dt>
          <dd>{value || value === 0 ? escapeInvisibleInNode(value) : <None />}</dd>
        </Fragment>
      ))}
    </dl>
  );
}

/** Shows one key figure in large type. */
export function Stat({ label, value, children }: { label: ReactNode; value: ReactNode; children?: ReactNode }) {
  return (
    <div className="panel stat">
      <span className="muted">{escapeInvisibleInNode(label)}</span>
      <strong>{escapeInvisibleInNode(value)}</strong>
      {escapeInvisibleInNode(children)}
    </div>
  );
}

/** Places the children side by side if each gets at least `min` pixels, and otherwise below each other. */
export function Columns({ min = 380, children }: { min?: number; children: ReactNode }) {
  return (
    <div className="columns" style={{ gridTemplateColumns: `repeat(auto-fit, minmax(min(${min}px, 100%), 1fr))` }}>
      {children}
    </div>
  );
}
