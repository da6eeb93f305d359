// Package backup implements the file format of `moot backup`. A file contains a snapshot of all
// replicated durable keys, the cluster's private keys and settings, and a checksum.
//
// # Format
//
// The line "moot backup 1", then one zstd stream of frames. A frame is a type byte, the payload's
// length as an unsigned varint, and the payload:
//
//	H  JSON of [Header]; the first frame
//	M  JSON of the cluster's keys; the second frame
//	K  key length as an unsigned varint, key, value; any number, in key order
//	E  JSON of the trailer: number of K frames, SHA-256 of all earlier frames; the last frame
//
// Data flow: a [Writer] streams the snapshot key by key, and a [Reader] reads it back. [Verify]
// reads a whole file. Do not use any part of a file before that, because only the last frame shows
// that it is complete.
//
// [Place] decides which keys are restored into a new or running store.
//
// The package starts no goroutines, reads no clock and does not access a store. A backup contains
// the cluster's private keys and all Secrets, so the caller must protect the file.
package backup
