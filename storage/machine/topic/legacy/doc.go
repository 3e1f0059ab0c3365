// Package legacy is the topic machine of versions up to 0.4, which kept messages in rows. It is here so that their logs replay to the same state, and
// hands that state over to package topic (handover.go). Nothing proposes its commands any more, and what they do must never change, the texts of
// errors included.
package legacy
