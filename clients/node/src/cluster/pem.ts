// Rejects the parts of a PEM file that Node.js would silently skip, such as a revocation list.

/** The endings of labels that are used, or that cannot restrict trust. */
const KNOWN = /(CERTIFICATE|PRIVATE KEY|PUBLIC KEY| PARAMETERS|CERTIFICATE REQUEST)$/;

/** The tag of an object identifier. Every certificate and CRL in DER has it; text does not. */
const DER_OID_TAG = '\x06';

export function checkBlocks(pem: string): void {
  if (pem.includes(DER_OID_TAG)) {
    throw new Error('it contains binary data: use only certificates and keys in PEM format');
  }
  for (const [, label = ''] of pem.matchAll(/-----BEGIN ([^-\r\n]{0,40})/g)) {
    if (label.endsWith('CRL')) {
      throw new Error(
        'it contains a certificate revocation list (CRL), which raftq does not enforce. ' +
          'Remove the list, and use: raftq cert revoke NAME',
      );
    }
    if (!KNOWN.test(label)) {
      throw new Error(`it contains an unsupported PEM block (${label}). Remove the block`);
    }
  }
}
