package command

import "google.golang.org/protobuf/reflect/protoreflect"

// File_kv_proto is the former name of [File_kv_table_proto]. The file was renamed because etcd's API has a kv.proto,
// and a program cannot have two files of one name.
var File_kv_proto = func() protoreflect.FileDescriptor {
	file_kv_table_proto_init()
	return File_kv_table_proto
}()
