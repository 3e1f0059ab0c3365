// Package sessionpb is the generated code of session_service.proto.
package sessionpb
