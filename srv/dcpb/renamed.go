package dcpb

import "google.golang.org/protobuf/reflect/protoreflect"

// File_rpc_proto is the former name of [File_header_proto]. The file was renamed because etcd's API has a rpc.proto,
// and a program cannot have two files of one name.
var File_rpc_proto = func() protoreflect.FileDescriptor {
	file_header_proto_init()
	return File_header_proto
}()
