package picker

import (
	"context"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/emptypb"
)

// checkStreams calls find with the context of a gRPC stream within this process. Another version of gRPC may lack the
// methods of messageReader, and would compile. The picker would then pass its health checks, and fail every request.
func checkStreams(find func(stream context.Context) (messageReader, error)) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		if _, err := find(stream.Context()); err != nil {
			return err
		}
		return stream.SendMsg(&emptypb.Empty{})
	}))
	defer server.Stop()
	l := bufconn.Listen(streamWindow)
	go func() { _ = server.Serve(l) }() // Stop ends it
	dial := func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }
	conn, err := grpc.NewClient("passthrough:picker", grpc.WithContextDialer(dial), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err == nil {
		defer conn.Close()
		err = conn.Invoke(ctx, "/picker/Check", &emptypb.Empty{}, &emptypb.Empty{})
	}
	if err != nil {
		return fmt.Errorf("check the gRPC library: %w", err)
	}
	return nil
}
