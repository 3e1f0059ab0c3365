package agent

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
)

// probeGRPC calls Check of gRPC's health protocol, for the server as a whole
// (https://github.com/grpc/grpc/blob/master/doc/health-checking.md). Both messages are so short that they are compared
// as bytes: a flag, a length of four bytes, and the protobuf encoding.
func probeGRPC(ctx context.Context, transport *http.Transport, address string) error {
	const emptyRequest, serving = "\x00\x00\x00\x00\x00", "\x00\x00\x00\x00\x02\x08\x01"
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+address+"/grpc.health.v1.Health/Check",
		bytes.NewReader([]byte(emptyRequest)))
	if err != nil {
		return err
	}
	request.Header = http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}}
	transport.Protocols = new(http.Protocols)
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	answer, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(io.LimitReader(answer.Body, 1<<10))
	// An error without a message comes in the headers.
	switch status := cmp.Or(answer.Trailer.Get("Grpc-Status"), answer.Header.Get("Grpc-Status")); {
	case err != nil:
		return err
	case status == "":
		return fmt.Errorf("HTTP status %d, and no gRPC status", answer.StatusCode)
	case status != "0":
		return fmt.Errorf("gRPC status %.20s", status)
	case string(body) != serving:
		return errors.New("the gRPC server is not serving")
	}
	return nil
}
