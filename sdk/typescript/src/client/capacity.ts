/** A limit on the handlers that run at once. Several jobs and stages can share one. */
export class Capacity {
  /** The slots that are usable now. It is below size while handler processes are starting. */
  available: number;
  /** Called after available has changed. */
  onChange: (() => void) | undefined;

  constructor(readonly size: number) {
    this.available = size;
  }

  setAvailable(slots: number): void {
    this.available = slots;
    this.onChange?.();
  }
}
