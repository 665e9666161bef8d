//! For wrappers of a stream that change only how it is read.

/// Implements the methods of `AsyncWrite` by delegating each to the named field.
#[macro_export]
macro_rules! write_through {
    ($field:tt) => {
        $crate::write_through!($field.poll_write(bytes: &[u8]) -> usize);
        $crate::write_through!($field.poll_write_vectored(slices: &[std::io::IoSlice<'_>]) -> usize);
        $crate::write_through!($field.poll_flush() -> ());
        $crate::write_through!($field.poll_shutdown() -> ());

        fn is_write_vectored(&self) -> bool {
            self.$field.is_write_vectored()
        }
    };
    ($field:tt.$method:ident($($argument:ident: $type:ty)?) -> $output:ty) => {
        fn $method(
            mut self: std::pin::Pin<&mut Self>,
            context: &mut std::task::Context<'_>,
            $($argument: $type)?
        ) -> std::task::Poll<std::io::Result<$output>> {
            std::pin::Pin::new(&mut self.$field).$method(context $(, $argument)?)
        }
    };
}
