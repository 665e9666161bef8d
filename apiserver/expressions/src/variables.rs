//! The variables of a policy: expressions that others can name.

use apiserver_validation::fields::Fields;
use serde_json::Value as Json;

use super::{Compiler, Expression};

#[derive(Debug, Default)]
pub struct Variables(Vec<(Box<str>, Expression)>);

impl Variables {
    /// Each can name those before it.
    pub fn compile(mut compiler: Compiler, definitions: &[Json]) -> Variables {
        let mut variables = Vec::new();
        for definition in definitions {
            let (name, expression) = (
                definition.text("name"),
                compiler.compile(definition.text("expression"), &[]),
            );
            compiler = compiler.with_variable(name, &expression);
            variables.push((name.into(), expression));
        }
        Variables(variables)
    }

    /// A compiler for expressions that name them.
    pub fn known_to(&self, compiler: Compiler) -> Compiler {
        self.iter().fold(compiler, |compiler, (name, expression)| {
            compiler.with_variable(name, expression)
        })
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &Expression)> {
        self.0
            .iter()
            .map(|(name, expression)| (&**name, expression))
    }
}
