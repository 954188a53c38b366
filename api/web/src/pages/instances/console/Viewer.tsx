// The frame around an instance's terminal, text console or screen: the connection status, buttons, and the equivalent
// `basalt` command.
import { ExternalLink, RefreshCw } from "lucide-react";
import { type KeyboardEvent, type ReactNode, type Ref, useRef } from "react";
import { basaltCommandLine } from "../../../actions";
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
  /** The arguments of `basalt` that open the same session. The first two are the subcommand and the instance. */
  command: string[];
  /** More buttons. */
  children?: ReactNode;
}

/** The colour of the status indicator in each phase of the session. */
const TONES = { connecting: "busy", connected: "good", ended: "neutral" } as const;

/**
 * The frame of a terminal or a screen. The attribute `data-keeps-keys` disables the page's keyboard shortcuts, so that
 * all keys reach the guest.
 */
export function Viewer({ instance: { name, project }, view, session, ref, command, children }: ViewerProps) {
  const { state, reconnect } = session;
  const toolbar = useRef<HTMLDivElement>(null);
  const error = state.phase === "ended" ? state.error : undefined;
  const isInUseByOtherClient = hasCause(error, "console-in-use");
  const standalonePageHref = href(["instances", name, view], { project });
  const releaseKeyboardOnShortcut = (event: KeyboardEvent) => {
    if (!(event.ctrlKey && event.shiftKey && event.code === "Space")) return;
    event.stopPropagation();
    toolbar.current?.focus();
  };
  const openInNewWindow = () =>
    window.open(resolveHref(standalonePageHref), "_blank", "noopener,width=1100,height=760");
  return (
    <div className="viewer fill stack">
      <div ref={toolbar} tabIndex={-1} className="row wrap">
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
          <Button variant="primary" icon={RefreshCw} onPress={() => reconnect(isInUseByOtherClient)}>
            {isInUseByOtherClient ? "Take over" : "Reconnect"}
          </Button>
        )}
        {!standalonePageHref.startsWith(`${currentPath()}?`) && (
          <Button icon={ExternalLink} label="Open in a new window" onPress={openInNewWindow} />
        )}
      </div>
      <ErrorNotice error={error} />
      <div
        ref={ref}
        className="viewport fill"
        data-view={view}
        data-keeps-keys
        onKeyDownCapture={releaseKeyboardOnShortcut}
      />
      <div className="desktop">
        <Command text={basaltCommandLine([...command.slice(0, 2), "--project", project, ...command.slice(2)])} />
      </div>
    </div>
  );
}
