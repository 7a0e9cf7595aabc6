// The parts of pg and Node.js that the hook uses, some of which their published types omit.
import type { EventEmitter } from "node:events";

export type Row = (string | null)[];
export type Field = { name: string; dataTypeID: number };
export type Callback = (error: unknown, result?: Result) => unknown;

/** A message from the server, as pg-protocol parses it. */
export interface Message {
  name: string;
  fields?: Row | Field[];
  fieldCount?: number;
  text?: string;
  status?: string;
}

export interface Result {
  command: string;
  rowCount: number;
  rows: unknown[];
  _types?: object;
}

export interface Query {
  text?: string;
  name?: string;
  values?: unknown;
  types?: object;
  rows?: number;
  binary?: boolean;
  callback?: Callback;
  _rowMode?: string;
  _result: Result;
  submit(connection: Connection): unknown;
  prepare(connection: object): void;
}

export interface Connection extends EventEmitter {
  parsedStatements: Record<string, string | undefined>;
  stream: { localPort?: number };
  _emitMessage: boolean;
  query(text: string): void;
}

export interface Client extends EventEmitter {
  connection: Connection;
  connectionParameters: { options?: string; query_timeout?: number };
  processID: number | null;
  hasExecuted?: boolean;
  pipeline?: boolean;
  /** Named `queryQueue` in older releases. */
  _queryQueue?: Query[];
  queryQueue: Query[];
  _queryable: boolean;
  _ending: boolean;
  _attachListeners(connection: Connection): void;
  _pulseQueryQueue(...args: unknown[]): unknown;
  query(...args: unknown[]): unknown;
}

export interface ClientClass {
  new (config: object): Client;
  prototype: Client;
  Query: { new (config: Partial<Query> & { rowMode?: string }): Query; prototype: Query };
}

export interface PoolClass {
  prototype: { connect(callback?: Callback): unknown };
}

export interface Pg {
  Client: ClientClass;
  Pool: PoolClass;
}

export interface LoadedModule {
  filename: string;
  exports: ClientClass & PoolClass;
  load(...args: unknown[]): unknown;
}

export interface Loader {
  _cache?: Record<string, LoadedModule | undefined>;
  prototype: LoadedModule;
}
