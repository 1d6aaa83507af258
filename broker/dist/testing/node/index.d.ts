/** A running broker and its schema registry, on free loopback ports. */
export interface Broker {
  /** `127.0.0.1:PORT` */
  readonly bootstrapServers: string;
  readonly schemaRegistryUrl: string;
  readonly consoleUrl: string;
  /** Returns the log of the running broker. */
  log(): string;
  /** Kills the broker, and resolves when its data is deleted. A second call does nothing. */
  stop(): Promise<void>;
}

/** The path of this package's `kelda` command. */
export const executable: string;

/**
 * Starts a broker, or rejects with its log. `stop` or the death of this process removes the broker
 * and its data.
 */
export function startBroker(settings?: Record<string, string | number | boolean>): Promise<Broker>;
