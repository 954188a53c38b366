// Notices, empty and loading states, and notifications. Invisible characters in their text are escaped.
import { CircleAlert, CircleCheck, Info, type LucideIcon, TriangleAlert, X } from "lucide-react";
import type { ReactNode } from "react";
import { createStore } from "../store";
import { Button } from "./Button";
import { messageOf } from "./format";
import { withManualLinks } from "./manual-links";
import { escapeInvisibleInNode, revealInDialog } from "./Text";

const ICONS = { good: CircleCheck, info: Info, warning: TriangleAlert, bad: CircleAlert };
const SUCCESS_VISIBLE_MS = 4000;

interface NoticeProps {
  tone?: keyof typeof ICONS;
  title?: string | undefined;
  children?: ReactNode;
  /** A button that resolves the problem. It should have the `compact` style. */
  action?: ReactNode;
  onDismiss?: (() => void) | undefined;
}

/** Shows a message in a box. In a long dialog, an error is scrolled into view (`revealInDialog`). */
export function Notice({ tone = "info", title, children, action, onDismiss }: NoticeProps) {
  const Icon = ICONS[tone];
  const keepsLineBreaks = true;
  return (
    <div
      ref={tone === "bad" ? revealInDialog : undefined}
      className="notice"
      data-tone={tone}
      role={tone === "bad" ? "alert" : "status"}
    >
      <Icon />
      <div className="grow">
        {title && <strong>{escapeInvisibleInNode(title)}</strong>}
        {withManualLinks(escapeInvisibleInNode(children, keepsLineBreaks))}
      </div>
      {action}
      {onDismiss && <Button icon={X} label="Dismiss" variant="quiet" compact onPress={onDismiss} />}
    </div>
  );
}

/** Shows an error's message, or nothing if there is no error. */
export function ErrorNotice({ error, ...rest }: { error: unknown } & Omit<NoticeProps, "tone" | "children">) {
  return error ? (
    <Notice tone="bad" {...rest}>
      {messageOf(error)}
    </Notice>
  ) : null;
}

/** The placeholder for an empty list or page. `action` is typically a button that creates the first object. */
export function Empty({
  icon: Icon,
  title,
  children,
  action,
}: {
  icon?: LucideIcon;
  title: string;
  children?: ReactNode;
  action?: ReactNode;
}) {
  return (
    <div className="empty">
      {Icon && <Icon />}
      <div className="stack tight">
        <strong>{escapeInvisibleInNode(title)}</strong>
        {children && <p>{escapeInvisibleInNode(children)}</p>}
      </div>
      {action}
    </div>
  );
}

/** A loading placeholder. The style sheet delays it by 200 ms, so that fast responses cause no flicker. */
export function Skeleton() {
  return (
    <div className="skeleton" role="status" aria-busy aria-label="Loading">
      <span />
      <span />
      <span />
      <span />
    </div>
  );
}

/** Data that may still be loading, such as the result of a query. */
export interface Loadable<T> {
  data: T | undefined;
  error?: unknown;
  refetch?: () => unknown;
}

/** Renders the data, a skeleton before it arrives, or the error with a way to try again. */
export function Loaded<T>({ query, children }: { query: Loadable<T>; children: (data: T) => ReactNode }) {
  const { data, error, refetch } = query;
  if (data !== undefined) return children(data);
  if (!error) return <Skeleton />;
  return (
    <ErrorNotice
      error={error}
      action={
        refetch && (
          <Button compact onPress={() => refetch()}>
            Try again
          </Button>
        )
      }
    />
  );
}

const notifications = createStore<{ id: number; title: string; error: unknown }[]>([]);
let lastId = 0;

function dismiss(id: number) {
  notifications.set(notifications.get().filter((notification) => notification.id !== id));
}

/** Reports a success for a few seconds, or an error until it is dismissed. */
export function notify(title: string, error?: unknown) {
  const id = ++lastId;
  notifications.set([...notifications.get(), { id, title, error }]);
  if (!error) setTimeout(() => dismiss(id), SUCCESS_VISIBLE_MS);
}

export function Notifications() {
  return (
    <section className="notifications" aria-label="Notifications" aria-live="polite" data-react-aria-top-layer>
      {notifications.useValue().map(({ id, title, error }) =>
        error ? (
          <ErrorNotice key={id} title={title} error={error} onDismiss={() => dismiss(id)} />
        ) : (
          <Notice key={id} tone="good">
            {title}
          </Notice>
        ),
      )}
    </section>
  );
}
