// Form fields, and a form that shows the server's refusal in place.

import { useId, useState, type ComponentProps, type ReactNode } from "react";
import { messageOf, useGet } from "../api/client";
import { Button, Notice } from "./basics";

/** What was entered, by field name. */
export class Values {
  constructor(private readonly data: FormData) {}

  /** Exactly as typed, for passwords and file names. */
  raw(name: string) {
    const value = this.data.get(name);
    return typeof value === "string" ? value : "";
  }
  text = (name: string) => this.raw(name).trim();
  optional = (name: string) => this.text(name) || undefined;
  number = (name: string) => Number(this.text(name));
  optionalNumber = (name: string) => (this.text(name) ? this.number(name) : undefined);
  flag = (name: string) => this.data.has(name);
  /** Separated by commas or spaces. */
  list = (name: string) =>
    this.text(name)
      .split(/[\s,]+/)
      .filter(Boolean);
  /** Separated by commas, since a name may contain spaces. */
  names = (name: string) =>
    this.text(name)
      .split(/\s*,\s*/)
      .filter(Boolean);
  /** The values of the checked boxes of this name. */
  checked = (name: string) => this.data.getAll(name).filter((value) => typeof value === "string");
  file(name: string) {
    const value = this.data.get(name);
    if (!(value instanceof File)) throw new Error("Choose a file.");
    return value;
  }
  /** The value of a NewPassword. */
  password() {
    if (this.raw("password") !== this.raw("repeated")) throw new Error("The two passwords differ.");
    return this.raw("password");
  }
}

interface FormProps {
  submit: string;
  danger?: boolean;
  run: (values: Values) => Promise<unknown>;
  /** Further buttons, before the one that submits. */
  buttons?: ReactNode;
  children?: ReactNode;
}

export function Form({ submit, danger, run, buttons, children }: FormProps) {
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<string>();
  async function send(form: HTMLFormElement) {
    setBusy(true);
    setError(undefined);
    try {
      await run(new Values(new FormData(form)));
    } catch (error) {
      setError(messageOf(error));
    }
    setBusy(false);
  }
  return (
    <form
      className="stack"
      aria-busy={busy}
      onSubmit={(event) => {
        event.preventDefault();
        if (!busy) void send(event.currentTarget);
      }}
    >
      {children}
      {error && <Notice tone="critical">{error}</Notice>}
      <footer className="actions">
        {/* A request that is under way cannot be cancelled. */}
        {!busy && buttons}
        <Button type="submit" label={submit} look={danger ? "danger" : "primary"} aria-disabled={busy} />
      </footer>
    </form>
  );
}

interface Labelled {
  label: string;
  hint?: ReactNode;
}

function Field({
  label,
  hint,
  control,
}: Labelled & { control: (ids: { id: string; "aria-describedby"?: string }) => ReactNode }) {
  const id = useId();
  return (
    <div className="field">
      <label htmlFor={id}>{label}</label>
      {control({ id, "aria-describedby": hint ? `${id}-hint` : undefined })}
      {hint && <small id={`${id}-hint`}>{hint}</small>}
    </div>
  );
}

export function Input({ label, hint, optional, ...rest }: Labelled & { optional?: boolean } & ComponentProps<"input">) {
  const plain = { autoComplete: "off", autoCapitalize: "off", spellCheck: false, required: !optional };
  return (
    <Field
      label={optional ? `${label} (optional)` : label}
      hint={hint}
      control={(ids) => <input {...ids} {...plain} {...rest} />}
    />
  );
}

/** A user or group id. */
export const IdInput = (props: ComponentProps<typeof Input>) => (
  <Input type="number" min={0} max={4294967294} {...props} />
);

export function NewPassword({ minLength }: { minLength?: number }) {
  const shared = { type: "password", autoComplete: "new-password", minLength };
  return (
    <div className="columns">
      <Input label="New password" name="password" hint={minLength && `At least ${minLength} characters.`} {...shared} />
      <Input label="Repeat the password" name="repeated" {...shared} />
    </div>
  );
}

export function Select({
  label,
  hint,
  options,
  ...rest
}: Labelled & { options: [string, string][] } & ComponentProps<"select">) {
  const control = (ids: object) => (
    // The key applies the default value again when options arrive late.
    <select key={options.map(([value]) => value).join()} {...ids} {...rest}>
      {options.map(([value, text]) => (
        <option key={value} value={value}>
          {text}
        </option>
      ))}
    </select>
  );
  return <Field label={label} hint={hint} control={control} />;
}

export function Check({ label, hint, type = "checkbox", ...rest }: Labelled & ComponentProps<"input">) {
  return (
    <label className={`check ${type}`}>
      <input type={type} {...rest} />
      <span>
        {label}
        {hint && <small>{hint}</small>}
      </span>
    </label>
  );
}

export function FilesystemSelect({ defaultValue }: { defaultValue?: string }) {
  const names = useGet("/v1/filesystems").data?.filesystems.map((it) => it.name) ?? [];
  // A setting whose filesystem is gone must not move to another one unnoticed.
  if (defaultValue && !names.includes(defaultValue)) names.unshift(defaultValue);
  const options = names.map((name): [string, string] => [name, name]);
  return <Select label="Filesystem" name="filesystem" required defaultValue={defaultValue} options={options} />;
}

/** Makes the user type `word` before something that cannot be undone. */
export function TypeToConfirm({ word }: { word: string }) {
  const check = (input: HTMLInputElement) => input.setCustomValidity(input.value === word ? "" : `Type ${word}`);
  return <Input label={`Type “${word}” to confirm`} onChange={(event) => check(event.target)} />;
}
