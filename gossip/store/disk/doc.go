// Package disk protects a Pebble database against a full or damaged disk. It does not know what the
// database contains.
//
//   - [Space] rejects writes before the disk is full, and keeps a ballast file for emergencies.
//   - [FS] delays file deletions until the database has been read and found complete.
//   - [Mark] records the last synced position, so that a truncated database is detected.
//   - [Options] tunes Pebble, and [Logger] receives its errors.
//
// It has no goroutines.
package disk
