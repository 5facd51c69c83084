// Loads the token and the certificates, by the same rules as the command line.

import { X509Certificate } from 'node:crypto';
import { closeSync, existsSync, fstatSync, openSync, readFileSync, statSync } from 'node:fs';
import { userInfo } from 'node:os';
import { format, join, parse } from 'node:path';
import { type SecureContext, createSecureContext } from 'node:tls';

import { messageOf } from '../errors.js';
import { token as checkToken } from '../options.js';
import { checkBlocks } from './pem.js';
import { decodeFile } from './text-file.js';

/** The app's options, which take precedence over the environment. */
export interface CredentialOptions {
  token: string | undefined;
  caFile: string | null | undefined;
  certFile: string | undefined;
}

/** Treats an empty variable as unset. */
function variable(name: string): string | undefined {
  const value = process.env[name];
  return value === '' ? undefined : value;
}

/** Reads a file that only its owner may access. If root owns it, its group may also read it. */
function readSecret(path: string): Buffer {
  const file = openSync(path, 'r');
  try {
    const { mode, uid } = fstatSync(file);
    if (process.platform !== 'win32' && (mode & (uid === 0 ? 0o037 : 0o077)) !== 0) {
      throw new Error(
        `${path}: other users can read or change this secret (mode ${(mode & 0o777).toString(8)})` +
          ': use chmod 600, or 640 if root owns the file',
      );
    }
    return readFileSync(file);
  } finally {
    closeSync(file);
  }
}

/**
 * Returns the running user's own settings directory, if this process is part of a job whose `HOME`
 * belongs to another user or host, and cannot read `usual`. `--here` sends the submitter's `HOME`.
 */
function ownConfig(usual: string, home: string | undefined): string | undefined {
  if (!home || !variable('RAFTQ_JOB_ID') || process.platform === 'win32') return undefined;
  if (attempt(() => statSync(home).uid) === process.geteuid?.()) return undefined;
  if (attempt(() => readFileSync(usual))) return undefined;
  return attempt(() => join(userInfo().homedir, '.config'));
}

function attempt<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}

export class Credentials {
  token: string | undefined;
  readonly #options: CredentialOptions;
  readonly #warn: (message: string) => void;
  readonly #warned = new Set<string>();
  #tls: { files: string; context: SecureContext } | undefined;

  /** Throws if a credential is configured, but unusable. */
  constructor(options: CredentialOptions, warn: (message: string) => void) {
    this.#options = options;
    this.#warn = warn;
    this.token = this.#readToken();
    this.#readTls();
  }

  /** Reads the token file again, after the cluster has rejected the token. */
  reloadToken(): void {
    this.#reload(() => (this.token = this.#readToken() ?? this.token));
  }

  /** Returns the context for a new connection from the current files, or nothing without TLS. */
  tlsContext(): SecureContext | undefined {
    this.#reload(() => this.#readTls());
    return this.#tls?.context;
  }

  /** Returns the context for an `https://` URL, or nothing to trust the CAs of Node.js. */
  urlContext(): SecureContext | undefined {
    // The CA in the user's settings belongs to a cluster, not to the proxy in front of it.
    return (this.#options.caFile ?? variable('RAFTQ_CA')) ? this.tlsContext() : undefined;
  }

  #reload(read: () => unknown): void {
    try {
      read();
    } catch (error) {
      this.#warnOnce(`keeping the previous credentials: ${messageOf(error)}`);
    }
  }

  #warnOnce(message: string): void {
    if (!this.#warned.has(message)) this.#warn(message);
    this.#warned.add(message);
  }

  /** Returns the path of a file in `~/.config/raftq`, if the file exists. */
  #setting(name: string): string | undefined {
    const home = variable('HOME');
    const usual = variable('XDG_CONFIG_HOME') ?? (home && join(home, '.config'));
    if (!usual) return undefined;
    const config = ownConfig(join(usual, 'raftq', name), home) ?? usual;
    const path = join(config, 'raftq', name);
    try {
      return statSync(path, { throwIfNoEntry: false }) && path;
    } catch {
      // HOME often stays the same when a process switches to another user.
      this.#warnOnce(`ignoring the credentials in ${join(config, 'raftq')}: it is not accessible`);
      return undefined;
    }
  }

  #readToken(): string | undefined {
    if (this.#options.token !== undefined) return this.#options.token;
    const text = variable('RAFTQ_TOKEN');
    if (text !== undefined) return checkToken(text, 'RAFTQ_TOKEN');
    const path = variable('RAFTQ_TOKEN_FILE') ?? this.#setting('token');
    if (path === undefined) return undefined;
    return checkToken(decodeFile(readSecret(path), path), `the UTF-8 text in ${path}`);
  }

  #readTls(): void {
    const { caFile = process.env.RAFTQ_CA, certFile = variable('RAFTQ_CERT') } = this.#options;
    if (caFile === null || caFile === '') return;
    const caPath = caFile ?? this.#setting('ca.crt');
    if (caPath === undefined) {
      if (certFile === undefined) return;
      throw new TypeError('a client certificate needs a CA: set RAFTQ_CA to the ca.crt file');
    }
    const ca = readFileSync(caPath, 'utf8');
    // The default certificate belongs to the default CA, so it is not used with another CA.
    const certPath = certFile ?? (caFile === undefined ? this.#setting('client.pem') : undefined);
    const identity = certPath === undefined ? {} : this.#readIdentity(certPath);
    const files = JSON.stringify([ca, identity]);
    if (files === this.#tls?.files) return;
    try {
      [ca, ...Object.values(identity)].forEach(checkBlocks);
      // `createSecureContext` ignores a CA that it cannot parse.
      new X509Certificate(ca);
      // The CA may be an intermediate without its root.
      const context = createSecureContext({ ca, ...identity, allowPartialTrustChain: true });
      this.#tls = { files, context };
    } catch (cause) {
      const paths = [caPath, certPath ?? []].flat().join(', ');
      throw new Error(`${paths}: invalid certificate or key: ${messageOf(cause)}`, { cause });
    }
  }

  #readIdentity(path: string): { cert?: string; key?: string } {
    // A node keeps its key in a separate file next to the certificate.
    const beside = format({ ...parse(path), base: '', ext: '.key' });
    const key = readSecret(existsSync(beside) ? beside : path).toString();
    const cert = readFileSync(path, 'utf8');
    let expiresMs;
    try {
      expiresMs = Date.parse(new X509Certificate(cert).validTo);
    } catch (cause) {
      throw new Error(`${path}: invalid certificate: ${messageOf(cause)}`, { cause });
    }
    // A certificate that expires while in use is kept, so that requests fail until its renewal.
    if (expiresMs > Date.now() || this.#tls?.files.includes('"key":')) return { cert, key };
    this.#warnOnce(`${path} has expired and is not used; see raftq cert --help`);
    return {};
  }
}
