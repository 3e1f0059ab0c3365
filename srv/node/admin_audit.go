package node

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// Every call of the admin socket passes through this file. Requests are described by reflection, so a new method or
// field is audited without further code.

const (
	maxAuditedItems = 8   // of a list; a longer one is only counted
	maxAuditedValue = 256 // characters
)

var (
	// secretName matches the fields whose text is never recorded. Neither is the content of any field of bytes.
	secretName = regexp.MustCompile(`(?i)secret|passw|passphrase|token|credential|key`)
	plainWord  = regexp.MustCompile(`^[\w./@+-]+$`)
)

// serveCall admits, runs and audits a call.
func (n *Node) serveCall(
	ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler,
) (any, error) {
	message, _ := req.(proto.Message)
	user, err := n.admitToSocket(ctx, info.FullMethod, message)
	if err != nil {
		return nil, rpc.ToStatus(err)
	}
	ctx, cancel := leaveTimeToAnswer(context.WithValue(ctx, socketUserKey{}, user))
	defer cancel()
	if info.FullMethod == dcpb.Admin_Remove_FullMethodName { // if it removes this node, the outcome is seen nowhere
		n.auditCall(user, info.FullMethod, message, "started")
	}
	reply, err := next(ctx, req)
	result := dc.AuditResult(err)
	if made, ok := reply.(interface{ GetId() string }); ok && err == nil {
		result += " with id " + made.GetId()
	}
	n.auditCall(user, info.FullMethod, message, result)
	return reply, rpc.ToStatus(err)
}

// serveStream is serveCall for a stream. It also records the start, since a stream may last until the daemon dies.
func (n *Node) serveStream(srv any, s grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	user, err := n.admitToSocket(s.Context(), info.FullMethod, nil)
	if err != nil {
		return rpc.ToStatus(err)
	}
	n.auditCall(user, info.FullMethod, nil, "started")
	stream := &auditedStream{ServerStream: s}
	err = next(srv, stream)
	first, _ := stream.first.Load().(proto.Message)
	n.auditCall(user, info.FullMethod, first, dc.AuditResult(err))
	return rpc.ToStatus(err)
}

// An auditedStream keeps a copy of its first request.
type auditedStream struct {
	grpc.ServerStream
	first atomic.Value
}

func (s *auditedStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if message, ok := m.(proto.Message); ok && err == nil && s.first.Load() == nil {
		s.first.Store(proto.Clone(message))
	}
	return err
}

func (n *Node) auditCall(user socketUser, method string, req proto.Message, result string) {
	groups, _ := req.(*dcpb.AdminDataGroupsRequest) // the one method that both reads and changes
	if call := socketCalls[method]; call.public || call.quiet && !groups.GetSpread() {
		return
	}
	n.trees.audit(dc.AuditEvent{
		Who: user.Principal, Act: "socket", Path: n.describeCall(method, req), Result: result, Admitted: true,
	})
}

// describeCall returns a text such as "Admin/Drain node=n3 drain=true". req may be nil.
func (n *Node) describeCall(method string, req proto.Message) string {
	words := []string{method[strings.LastIndexByte(method, '.')+1:]}
	if req != nil {
		words = append(words, describeFields("", req.ProtoReflect())...)
	}
	if byID, ok := req.(interface{ GetNode() uint64 }); ok {
		if rec, known := n.directory.node(dc.NodeID(byID.GetNode())); known {
			words = append(words, "node.name="+rec.Name)
		}
	}
	return strings.Join(words, " ")
}

// describeFields returns NAME=VALUE for each field that is set.
func describeFields(prefix string, m protoreflect.Message) (words []string) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		name, value := prefix+string(f.Name()), m.Get(f)
		switch {
		case !m.Has(f) || f.Name() == "header":
		case f.IsMap():
			from := len(words)
			for key, item := range value.Map().Range {
				words = append(words, describeValue(name+"."+auditedWord(key.String()), f.MapValue(), item)...)
			}
			slices.Sort(words[from:])
		case f.IsList() && (value.List().Len() > maxAuditedItems || f.Message() != nil):
			words = append(words, fmt.Sprintf("%s=[%d items]", name, value.List().Len()))
		case f.IsList():
			for at := range value.List().Len() {
				words = append(words, describeValue(name, f, value.List().Get(at))...)
			}
		default:
			words = append(words, describeValue(name, f, value)...)
		}
	}
	return words
}

func describeValue(name string, f protoreflect.FieldDescriptor, value protoreflect.Value) []string {
	switch kind := f.Kind(); {
	case f.Message() != nil:
		return describeFields(name+".", value.Message())
	case kind == protoreflect.BytesKind, kind == protoreflect.StringKind && secretName.MatchString(name):
		return []string{name + "=[hidden]"}
	case kind == protoreflect.EnumKind:
		if known := f.Enum().Values().ByNumber(value.Enum()); known != nil {
			return []string{name + "=" + strings.ToLower(string(known.Name()))}
		}
	}
	return []string{name + "=" + auditedWord(value.String())}
}

// auditedWord quotes a text that could be taken for more fields or for the outcome.
func auditedWord(text string) string {
	if text = fmt.Sprintf("%.*s", maxAuditedValue, text); plainWord.MatchString(text) {
		return text
	}
	return strconv.Quote(text)
}
