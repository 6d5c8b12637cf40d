/** Limits how many calls run at once, since each takes a connection. First come, first served. */
export class Gate {
  readonly #waiting: (() => void)[] = [];

  constructor(private room: number) {}

  async pass<T>(work: () => Promise<T>): Promise<T> {
    if (this.room > 0) this.room--;
    else await new Promise<void>((enter) => this.#waiting.push(enter));
    try {
      return await work();
    } finally {
      const next = this.#waiting.shift();
      if (next) next();
      else this.room++;
    }
  }
}
