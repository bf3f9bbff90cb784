// The one modal dialog, the toasts, and the buttons that open a form. A dialog lives outside the page, so that a
// secret in it stays on the screen when the page changes below.

import { CircleCheck, Trash2, X } from "lucide-react";
import { useEffect, useLayoutEffect, useRef, type ReactElement, type ReactNode } from "react";
import { messageOf, refresh, useIsAdmin, useIsOperator } from "../api/client";
import { createStore } from "../store";
import { Button, Notice, type ButtonLook } from "./basics";
import { Form, type Values } from "./form";

const dialog = createStore<{ id: number; title: string; body: ReactNode } | null>(null);
const toast = createStore<{ text: string } | null>(null);
let dialogs = 0;

export const closeDialog = () => dialog.set(null);

export function showToast(text: string) {
  const shown = { text };
  toast.set(shown);
  setTimeout(() => toast.get() === shown && toast.set(null), 4000);
}

export function showDialog(title: string, content: ReactNode) {
  const body = (
    <div className="stack">
      {content}
      <footer className="actions">
        <Button label="Done" look="primary" onClick={closeDialog} />
      </footer>
    </div>
  );
  dialog.set({ id: ++dialogs, title, body });
}

export interface FormDialog {
  title: string;
  submit: string;
  danger?: boolean;
  /** Returns the text of a toast, or what the dialog shows next. */
  run: (values: Values) => Promise<string | ReactElement>;
  children?: ReactNode;
}

export function showForm({ title, run, ...form }: FormDialog) {
  const id = ++dialogs;
  async function send(values: Values) {
    // A failure of several steps may have changed something too.
    const running = run(values).finally(() => void refresh());
    running.catch((error) => {
      // The form shows its own error, unless it was closed meanwhile.
      if (dialog.get()?.id !== id) showDialog(title, <Notice tone="critical">{messageOf(error)}</Notice>);
    });
    const result = await running;
    if (typeof result !== "string") return showDialog(title, result);
    if (dialog.get()?.id === id) closeDialog();
    showToast(result);
  }
  dialog.set({
    id,
    title,
    body: <Form {...form} run={send} buttons={<Button label="Cancel" onClick={closeDialog} />} />,
  });
}

interface Guarded {
  /**
   * The stored settings on which the form is based, without usage or state. The page is read again before the form
   * runs, and the form is refused if they have changed. With `null`, `run` only gets to check the page's new data.
   */
  basis?: unknown;
}

/** A button that opens a form. Only the admin role sees it, and with `operator` that role too. */
export function Action({
  label,
  icon,
  look,
  title = label,
  operator,
  basis,
  run,
  ...form
}: ButtonLook & Guarded & Omit<FormDialog, "title"> & { title?: string; operator?: boolean }) {
  const [isAdmin, isOperator] = [useIsAdmin(), useIsOperator()];
  const shown = JSON.stringify([label, basis]);
  const latest = useRef<{ shown: string; run: FormDialog["run"] } | null>(null);
  useLayoutEffect(() => {
    latest.current = { shown, run };
    return () => {
      latest.current = null;
    };
  });
  // An open dialog keeps the function of the render in which it was opened.
  async function runIfCurrent(values: Values) {
    if (basis === undefined) return run(values);
    await refresh();
    // The cache notifies the page from a timer.
    await new Promise((resolve) => setTimeout(resolve));
    const now = latest.current;
    if (now?.shown === shown) return now.run(values);
    throw new Error("This has changed since the dialog was opened. Nothing was saved: cancel, and open it again.");
  }
  return (
    (operator ? isOperator : isAdmin) && (
      <Button label={label} icon={icon} look={look} onClick={() => showForm({ title, run: runIfCurrent, ...form })} />
    )
  );
}

/** The button at the end of a row that deletes it after a confirmation. */
export function Remove(
  props: Guarded & {
    verb?: string;
    what: string;
    run: (values: Values) => Promise<unknown>;
    children: ReactNode;
  },
) {
  const { verb = "Delete", what } = props;
  const run = (values: Values) => props.run(values).then(() => `${verb}d ${what}`);
  return (
    <Action label={`${verb} ${what}`} icon={Trash2} look="icon" submit={verb} danger basis={props.basis} run={run}>
      {props.children}
    </Action>
  );
}

function Modal({ title, children }: { title: string; children: ReactNode }) {
  const element = useRef<HTMLDialogElement>(null);
  useEffect(() => {
    const opener = document.activeElement;
    element.current?.showModal();
    element.current?.querySelector<HTMLElement>("input:not([readonly]), select, footer button")?.focus();
    return () => {
      if (opener instanceof HTMLElement) opener.focus();
    };
  }, []);
  return (
    <dialog ref={element} aria-label={title} onClose={closeDialog}>
      <header>
        <h2>{title}</h2>
        <Button label="Close" icon={X} look="icon" onClick={closeDialog} />
      </header>
      {children}
    </dialog>
  );
}

export function Overlays() {
  const [shown, said] = [dialog.useValue(), toast.useValue()];
  return (
    <>
      {shown && (
        <Modal key={shown.id} title={shown.title}>
          {shown.body}
        </Modal>
      )}
      <div role="status">
        {said && (
          <div className="toast">
            <CircleCheck aria-hidden />
            {said.text}
          </div>
        )}
      </div>
    </>
  );
}
