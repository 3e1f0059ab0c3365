// Package svcpb is the generated code of registry.proto.
package svcpb
