import { ExternalLink, RefreshCw } from "lucide-react";
import { type KeyboardEvent, type ReactNode, type Ref, useRef } from "react";
import { shell } from "../../../actions";
import { hasCause, type InstanceRow } from "../../../api";
import { Button, Command, capitalize, currentPath, ErrorNotice, href, resolveHref, Status } from "../../../ui";
import type { useSession } from "./session";
import "./console.css";

export type View = "terminal" | "console" | "screen";

interface ViewerProps {
  instance: InstanceRow;
  view: View;
  session: ReturnType<typeof useSession>;
  /** The element that the terminal or the screen is drawn into. */
  ref: Ref<HTMLDivElement>;
  /** The arguments of `basalt` for the same session. */
  command: string[];
  /** More buttons. */
  children?: ReactNode;
}

const TONES = { connecting: "busy", connected: "good", ended: "neutral" } as const;

/** The frame of a terminal or a screen. */
export function Viewer({ instance: { name, project }, view, session, ref, command, children }: ViewerProps) {
  const { state, reconnect } = session;
  const bar = useRef<HTMLDivElement>(null);
  const error = state.phase === "ended" ? state.error : undefined;
  const taken = hasCause(error, "console-in-use");
  const own = href(["instances", name, view], { project });
  const leave = (event: KeyboardEvent) => {
    if (!(event.ctrlKey && event.shiftKey && event.code === "Space")) return;
    event.stopPropagation();
    bar.current?.focus();
  };
  const detach = () => window.open(resolveHref(own), "_blank", "noopener,width=1100,height=760");
  return (
    <div className="viewer fill stack">
      <div ref={bar} tabIndex={-1} className="row wrap">
        <span role="status">
          <Status tone={TONES[state.phase]}>
            {state.phase === "ended" ? "Disconnected" : capitalize(state.phase)}
          </Status>
        </span>
        <span className="grow muted small">
          <span className="desktop">
            <kbd>Ctrl Shift Space</kbd> releases the keyboard
          </span>
        </span>
        {children}
        {state.phase === "ended" && (
          <Button variant="primary" icon={RefreshCw} onPress={() => reconnect(taken)}>
            {taken ? "Take over" : "Reconnect"}
          </Button>
        )}
        {!own.startsWith(`${currentPath()}?`) && (
          <Button icon={ExternalLink} label="Open in a new window" onPress={detach} />
        )}
      </div>
      <ErrorNotice error={error} />
      <div ref={ref} className="viewport fill" data-view={view} data-keeps-keys onKeyDownCapture={leave} />
      <div className="desktop">
        <Command text={shell([...command.slice(0, 2), "--project", project, ...command.slice(2)])} />
      </div>
    </div>
  );
}
