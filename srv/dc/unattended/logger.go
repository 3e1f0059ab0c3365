package unattended

import "log/slog"

// Track returns a logger that writes as log does, and carries a new [Tracker]. So do those that are made from it by
// With and WithGroup.
func Track(log *slog.Logger) *slog.Logger {
	return slog.New(handler{log.Handler(), &Tracker{byKind: map[Kind]map[work]*record{}}})
}

// Of returns the tracker of a logger, or nil.
func Of(log *slog.Logger) *Tracker {
	if log == nil {
		return nil
	}
	h, _ := log.Handler().(handler)
	return h.tracker
}

type handler struct {
	slog.Handler
	tracker *Tracker
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.Handler.WithAttrs(attrs), h.tracker}
}

func (h handler) WithGroup(name string) slog.Handler {
	return handler{h.Handler.WithGroup(name), h.tracker}
}
