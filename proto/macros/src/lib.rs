//! An attribute that has an `async fn` compiled once, in its own crate.
//!
//! rustc compiles the body of an `async fn` in each crate that awaits it, with all that it awaits
//! in turn, and each of those crates proves again that the whole future is `Send`. Neither reaches
//! through a `Box<dyn Future>`. The crates `async-trait` and `async-recursion` box futures too, but
//! change the function's signature.

#![forbid(unsafe_code)]

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{FnArg, ItemFn, Lifetime, ReceiverKind, ReturnType, parse_macro_input, parse_quote};

/// Moves the body of an `async fn` into a function that returns a boxed future, at the cost of one
/// allocation for each call.
///
/// The future must be `Send`, and its output must not borrow. A function without `self` cannot name
/// `Self`.
#[proc_macro_attribute]
pub fn boxed(_: TokenStream, function: TokenStream) -> TokenStream {
    let ItemFn {
        attrs,
        vis,
        mut sig,
        block,
        ..
    } = parse_macro_input!(function);
    if !sig.generics.params.is_empty() {
        return quote!(compile_error!("a generic function is compiled by its callers, boxed or not");).into();
    }
    // The future binds the patterns, so that it owns even the arguments that it does not use, as
    // that of an `async fn` does.
    let (mut names, mut patterns) = (Vec::new(), Vec::new());
    for input in &mut sig.inputs {
        if let FnArg::Typed(input) = input {
            let name = match &*input.pat {
                syn::Pat::Ident(pattern) => pattern.ident.clone(),
                _ => format_ident!("argument_{}", names.len()),
            };
            patterns.push(std::mem::replace(&mut input.pat, parse_quote!(#name)));
            names.push(name);
        }
    }
    let output = match &sig.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    let (mut inputs, mut lifetimes) = (sig.inputs.clone(), ElidedLifetimes::default());
    inputs
        .iter_mut()
        .for_each(|input| lifetimes.visit_fn_arg_mut(input));
    let (lifetimes, statements) = (lifetimes.0, block.stmts);
    let inner_name = format_ident!("{}_boxed", sig.ident);
    let receiver = sig.receiver().map(|receiver| receiver.self_token);
    let whole_self = receiver.map(|receiver| quote!(let _ = &#receiver;));
    let inner = quote! {
        #[inline(never)]
        fn #inner_name<'future, #(#lifetimes: 'future),*>(#inputs)
            -> ::std::pin::Pin<Box<dyn Future<Output = #output> + Send + 'future>>
        {
            Box::pin(async move {
                // This gives each `?` and `return` below its type.
                #[allow(unreachable_code)]
                if let Some(output) = None::<#output> {
                    return output;
                }
                #whole_self
                #(#[allow(clippy::redundant_locals)] let #patterns = #names;)*
                #(#statements)*
            })
        }
    };
    match receiver {
        Some(receiver) => {
            quote!(#inner #(#attrs)* #vis #sig { #receiver.#inner_name(#(#names),*).await })
        }
        None => quote!(#(#attrs)* #vis #sig { #inner #inner_name(#(#names),*).await }),
    }
    .into()
}

/// Names each elided lifetime that it visits, so that the box can be bound by all of them.
#[derive(Default)]
struct ElidedLifetimes(Vec<Lifetime>);

impl VisitMut for ElidedLifetimes {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            lifetime.ident = format_ident!("input{}", self.0.len());
            self.0.push(lifetime.clone());
        }
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime.get_or_insert(parse_quote!('_));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        match &mut receiver.kind {
            ReceiverKind::Reference(_, lifetime, _) => {
                self.visit_lifetime_mut(lifetime.get_or_insert(parse_quote!('_)))
            }
            _ => visit_mut::visit_receiver_mut(self, receiver),
        }
    }

    // The lifetimes in `Fn(&T)` and `fn(&T)` are their own.
    fn visit_parenthesized_generic_arguments_mut(
        &mut self,
        _: &mut syn::ParenthesizedGenericArguments,
    ) {
    }

    fn visit_type_fn_ptr_mut(&mut self, _: &mut syn::TypeFnPtr) {}
}
