// Package legacy is the jobs machine of versions up to 0.5. It is here so that their logs replay to the same state, and hands that state over to
// package job (handover.go). Nothing proposes its commands any more, and what they do must never change, the texts of errors included.
package legacy
