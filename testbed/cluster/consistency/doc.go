// Package consistency tests that clients get the answers of a single etcd, and lose no write. Its code also serves testbed soak.
package consistency
