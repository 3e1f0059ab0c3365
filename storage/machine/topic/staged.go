package topic

import (
	"bytes"

	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// An operation with a large message does not fit into a command. The leader sends its pieces ahead, and then a command
// that stands for it. Only that one has an effect, so the operation is as atomic as any other. A group has rows for the
// pieces of one operation, which the next one overwrites.

func (s *step) stage(c *command.TopicStage) {
	if len(c.Data) == 0 {
		s.unstage()
		return
	}
	s.Set(key(rowStaged, uint64(c.Index)), append(fields{&c.Id}.append(nil), c.Data...))
}

// runStaged applies c with the operation that its pieces encode. If that is refused they stay, because a refusal must
// not write.
func (s *step) runStaged(c *command.TopicCommand, staged *command.TopicStaged) ([]byte, error) {
	pieces := make([][]byte, staged.Pieces)
	for i := range pieces {
		var id uint64
		row, ok := s.Get(key(rowStaged, uint64(i)))
		if pieces[i] = (fields{&id}).take(row); !ok || id != staged.Id {
			return codec.Encode(&s.result), errOvertaken
		}
	}
	whole, err := command.ViewTopicCommand(bytes.Join(pieces, nil))
	if err != nil {
		panic("topic: a staged command does not decode: " + err.Error())
	}
	c.Op = whole.Op
	result, err := s.run(c)
	if err == nil {
		s.unstage()
	}
	return result, err
}

func stagedRows() storage.Span {
	span := under(key(rowStaged))
	span.KeysOnly = true
	return span
}

func (s *step) unstage() {
	for k := range s.Scan(stagedRows()) {
		s.Delete(bytes.Clone(k))
	}
}

// HasStaged tells whether a group holds pieces of an operation.
func HasStaged(rd storage.Reader) bool {
	for range rd.Scan(stagedRows()) {
		return true
	}
	return false
}
