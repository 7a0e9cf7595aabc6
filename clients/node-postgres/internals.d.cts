// The parts of pg that the hook uses, some of which @types/pg omits.
import type { EventEmitter } from "node:events";

export type Row = (string | null)[];
export type Callback = (error: unknown, result?: unknown) => void;

export interface Config {
  text?: string;
  name?: string;
  values?: unknown;
  types?: object;
  rowMode?: string;
  rows?: number;
  binary?: boolean;
  callback?: unknown;
  submit?: unknown;
}

export interface Result {
  fields: { name: string; dataTypeID: number }[];
  rows: unknown[];
  addFields(fields: object[]): void;
  parseRow(row: Row): unknown;
  addCommandComplete(message: { text: string }): void;
}

export interface Client extends EventEmitter {
  connection: EventEmitter & { parsedStatements: Record<string, string | undefined> };
  readyForQuery?: boolean;
  binary: boolean;
  pipeline?: boolean;
  /** Named `queryQueue` in older releases. */
  _queryQueue?: unknown[];
  queryQueue: unknown[];
  _sentQueryQueue?: unknown[];
  _queryable: boolean;
  _ending: boolean;
  _types: object;
  _Promise: PromiseConstructor;
  connect(...args: unknown[]): unknown;
  query(...args: unknown[]): unknown;
}

export interface Pg {
  Client: { prototype: Client };
  Pool: { prototype: { connect(callback?: Callback): unknown } };
  Query: new (config: Config) => { _result: Result; prepare(connection: object): void };
}
