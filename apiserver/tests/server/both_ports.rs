//! What is authorized is what is done, on the REST port and on the gRPC port.
