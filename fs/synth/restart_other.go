//go:build !amd64

package synth

// restartCall leaves the EINTR as it is. On arm64 the kernel decides about a restart before a tracer sees the thread.
func restartCall(_ int, interrupt func()) { interrupt() }
