package batch

import (
	"encoding/binary"

	"missingos/srv/dc/message"
)

// The bits of a head's first number that sum up the timestamps.
const (
	timesBit    = 16 // the others are valid
	logTimeBit  = 32
	latestShift = 7

	// MaxTimestampMs is what [LatestMs] returns for it and for all later timestamps.
	MaxTimestampMs = 1<<(64-latestShift) - 1
)

// times sums up the timestamps of messages, so that a state machine can index them without opening their batch.
type times struct {
	latestMs uint64 // of the publishers' own
	logTime  bool   // a message has none
}

func (t *times) add(m *message.Message) {
	t.join(times{uint64(min(max(m.TimestampMs, 0), MaxTimestampMs)), m.UsesLogTime()})
}

func (t *times) join(other times) {
	t.latestMs, t.logTime = max(t.latestMs, other.latestMs), t.logTime || other.logTime
}

func (t times) bits() uint64 {
	if t.logTime {
		return timesBit | logTimeBit | t.latestMs<<latestShift
	}
	return timesBit | t.latestMs<<latestShift
}

// statedTimes returns false for a batch of an earlier release.
func statedTimes(batch []byte) (times, bool) {
	bits, _ := binary.Uvarint(batch)
	return times{bits >> latestShift, bits&logTimeBit != 0}, bits&timesBit != 0
}

func sumUp(batch []byte) (t times, flags message.Flags, err error) {
	err = Each(batch, 0, func(m *message.Message) bool {
		t.add(m)
		flags |= m.Flags
		return true
	})
	return t, flags, err
}

// LatestMs returns the greatest [message.Message.Timestamp] of a batch that was appended at a time, and at least 0. It
// opens only a batch of an earlier release.
func LatestMs(batch []byte, appendedMs uint64) uint64 {
	t, ok := statedTimes(batch)
	if !ok {
		t, _, _ = sumUp(batch) // what does not decode has no timestamp
	}
	if t.logTime {
		return max(t.latestMs, appendedMs)
	}
	return t.latestMs
}

// Inspect returns all flags of a batch's messages; dc.Invalid if its head is wrong about their timestamps.
func Inspect(batch []byte) (message.Flags, error) {
	t, flags, err := sumUp(batch)
	if stated, ok := statedTimes(batch); ok && stated != t {
		return 0, errDamaged
	}
	return flags, err
}
