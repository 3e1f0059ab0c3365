package kafka

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"missingos/srv/dc"
)

// A refusal is one of Kafka's errors with a text of ours.
type refusal struct {
	kind *kerr.Error
	text string
}

func (r refusal) Error() string { return r.text }
func (r refusal) Unwrap() error { return r.kind }

func refuse(kind *kerr.Error, format string, args ...any) error {
	return refusal{kind, fmt.Sprintf(format, args...)}
}

// code returns Kafka's code for the outcome of a call about a topic. An error that wraps a *kerr.Error has that code.
func code(err error) int16 {
	if err == nil {
		return 0
	}
	if e, ok := errors.AsType[*kerr.Error](err); ok {
		return e.Code
	}
	switch dc.KindOf(err) {
	case dc.NotFound:
		return kerr.UnknownTopicOrPartition.Code
	case dc.Exists:
		return kerr.TopicAlreadyExists.Code
	case dc.Denied, dc.NotOwner:
		return kerr.TopicAuthorizationFailed.Code
	case dc.Invalid, dc.NameTooLong, dc.NotEmpty:
		return kerr.InvalidRequest.Code
	case dc.TooLarge:
		return kerr.MessageTooLarge.Code
	case dc.OverQuota:
		return kerr.PolicyViolation.Code
	case dc.NoSpace, dc.Corrupt:
		return kerr.KafkaStorageError.Code
	case dc.Unsupported:
		return kerr.UnsupportedVersion.Code
	case dc.Internal:
		return kerr.UnknownServerError.Code
	}
	return kerr.RequestTimedOut.Code // the outcome is unknown, and clients try again
}

// errorMessage returns the text for a response's field ErrorMessage.
func errorMessage(err error) *string {
	if err == nil {
		return nil
	}
	return new(fmt.Sprintf("%.1000s", err))
}
