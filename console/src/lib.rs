//! The web console and the Prometheus endpoint.
