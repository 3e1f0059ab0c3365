package synth

import (
	"context"
	"strings"
)

// An IDKeyed is a directory at the top of a tree whose key has an id in the place of its name, as "kv/7/" has.
type IDKeyed interface {
	// Name is what the directory is called in its tree.
	Name() string
}

// PathOf returns what errors call the file with a key: the key, with the name of its table or topic instead of the id.
// The kernel knows that directory for as long as it knows a file below it. If it does not, the id stays.
func PathOf(ctx context.Context, key string) string {
	v, _ := ctx.Value(visitKey{}).(visit)
	parts := strings.SplitN(key, "/", 3)
	if v.door == nil || v.door.server == nil || len(parts) < 2 {
		return key
	}
	if d, ok := v.door.server.topOf(key).(IDKeyed); ok {
		parts[1] = d.Name()
	}
	return strings.Join(parts, "/")
}

// topOf returns the table or topic that a key is in; nil if the kernel knows none.
func (s *Server) topOf(key string) Node {
	tree, rest, _ := strings.Cut(key, "/")
	id, _, _ := strings.Cut(rest, "/")
	if n := s.nodeByKey(tree + "/" + id); n != nil {
		return n
	}
	return s.nodeByKey(tree + "/" + id + "/")
}

// pathIn is [PathOf] for an entry of a directory.
func pathIn(ctx context.Context, d Dir, name string) string {
	return strings.TrimSuffix(PathOf(ctx, d.Key()), "/") + "/" + name
}

// nodeByKey returns the node with a key; nil if the kernel knows none.
func (s *Server) nodeByKey(key string) Node {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e, ok := s.nodes[s.byKey[key]]; ok {
		return e.node
	}
	return nil
}
