import { X } from "lucide-react";
import type { ReactNode } from "react";
import { Dialog as AriaDialog, Heading, Modal, ModalOverlay } from "react-aria-components";
import { Button } from "./Button";
import { classes, escapeInvisibleInNode } from "./Text";

interface DialogProps {
  title: string;
  children: ReactNode;
  /** Without this callback, the dialog cannot be closed. */
  onClose?: () => void;
  /** Makes the dialog a form. */
  onSubmit?: () => void;
  buttons?: ReactNode;
  /** Shown above the buttons: usually the `basalt` command that has the same effect as the dialog. */
  foot?: ReactNode;
  wide?: boolean | undefined;
}

/**
 * A modal dialog, which is open while it is rendered. If it is a form, a click outside does not close it, so that no
 * input is lost.
 */
export function Dialog({ title, children, onClose, onSubmit, buttons, foot, wide }: DialogProps) {
  const content = (
    <>
      <div className="dialog-head">
        <Heading slot="title">{escapeInvisibleInNode(title)}</Heading>
        {onClose && <Button icon={X} label="Close dialog" variant="quiet" onPress={onClose} />}
      </div>
      <div className="dialog-body stack">{children}</div>
      {(buttons || foot) && (
        <div className="dialog-foot">
          {foot}
          <div className="row wrap">{buttons}</div>
        </div>
      )}
    </>
  );
  return (
    <ModalOverlay className="overlay" isOpen isDismissable={!onSubmit} onOpenChange={() => onClose?.()}>
      <Modal className={classes("modal", wide && "wide")}>
        <AriaDialog className="dialog">
          {onSubmit ? (
            <Form onSubmit={onSubmit} className="">
              {content}
            </Form>
          ) : (
            content
          )}
        </AriaDialog>
      </Modal>
    </ModalOverlay>
  );
}

/**
 * A form that calls `onSubmit`. It prevents the browser's own submission, which the content security policy forbids.
 */
export function Form({
  onSubmit,
  children,
  className = "stack",
}: {
  onSubmit: () => void;
  children: ReactNode;
  className?: string;
}) {
  return (
    <form
      className={className}
      onSubmit={(event) => {
        event.preventDefault();
        event.stopPropagation();
        onSubmit();
      }}
    >
      {children}
    </form>
  );
}
