//! A list whose copies share their storage. A runtime command changes one proxy or server among thousands, and the
//! configurations before and after it are both in use.

use std::fmt;
use std::iter::Flatten;
use std::ops::{Index, IndexMut, Range};
use std::sync::Arc;

/// The maximum number of items in a leaf, and of children in a branch.
const WIDTH: usize = 64;

/// A persistent list. Cloning, indexing and changing one item take logarithmic time. A short list is a plain `Vec`.
#[derive(Clone)]
pub struct SharedList<T>(Node<T>);

/// A node of a B-tree that is ordered by position. Nodes are split when full and dropped when empty, but never merged.
#[derive(Clone)]
enum Node<T> {
    Leaf(Vec<T>),
    Branch(Vec<Child<T>>),
}

#[derive(Clone)]
struct Child<T> {
    /// The number of items in this child and in those before it.
    end: usize,
    node: Arc<Node<T>>,
}

impl<T> SharedList<T> {
    #[must_use]
    pub const fn new() -> Self {
        Self(Node::Leaf(Vec::new()))
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[must_use]
    #[inline]
    pub fn get(&self, index: usize) -> Option<&T> {
        self.0.run_from(index).first()
    }

    #[must_use]
    pub fn first(&self) -> Option<&T> {
        self.get(0)
    }

    #[must_use]
    pub fn iter(&self) -> Iter<'_, T> {
        self.range(0..self.len())
    }

    /// The items at these indexes, as far as they exist.
    #[must_use]
    pub fn range(&self, range: Range<usize>) -> Iter<'_, T> {
        Iter { root: &self.0, run: [].iter(), rest: range.start..range.end.min(self.len()) }
    }

    /// Like [`slice::partition_point`].
    pub fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            (low, high) = if is_before(&self[middle]) { (middle + 1, high) } else { (low, middle) };
        }
        low
    }

    /// The numbers of leading and of trailing items that both lists keep in shared storage. The two may overlap, and
    /// further items may be equal.
    #[must_use]
    pub fn shared_ends(&self, other: &Self) -> (usize, usize) {
        (self.0.shared(&other.0, false), self.0.shared(&other.0, true))
    }
}

impl<T: Clone> SharedList<T> {
    pub fn push(&mut self, item: T) {
        self.insert(self.len(), item);
    }

    /// Inserts an item.
    ///
    /// # Panics
    /// The index is beyond the end.
    pub fn insert(&mut self, index: usize, item: T) {
        if let Some(right) = self.0.insert(index, item) {
            let left = std::mem::take(self).0;
            let mut children = vec![Child::new(left), Child::new(right)];
            children[1].end += children[0].end;
            self.0 = Node::Branch(children);
        }
    }

    /// Removes an item.
    ///
    /// # Panics
    /// There is no item at this index.
    pub fn remove(&mut self, index: usize) -> T {
        let item = self.0.remove(index);
        if self.is_empty() {
            *self = Self::new();
        }
        item
    }

    /// Replaces the items in a range.
    ///
    /// # Panics
    /// The range reaches beyond the end.
    pub fn splice(&mut self, range: Range<usize>, items: impl IntoIterator<Item = T>) {
        if range.len() == self.len() {
            *self = items.into_iter().collect();
            return;
        }
        for index in range.clone().rev() {
            self.remove(index);
        }
        for (index, item) in (range.start..).zip(items) {
            self.insert(index, item);
        }
    }

    /// All items. This ends the sharing of storage, so prefer indexing to change a few.
    pub fn iter_mut(&mut self) -> IterMut<'_, T> {
        let mut leaves = Vec::new();
        self.0.collect_leaves(&mut leaves);
        leaves.into_iter().flatten()
    }
}

impl<T> Default for SharedList<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: fmt::Debug> fmt::Debug for SharedList<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self).finish()
    }
}

impl<T> Index<usize> for SharedList<T> {
    type Output = T;

    #[inline]
    fn index(&self, index: usize) -> &T {
        &self.0.run_from(index)[0]
    }
}

impl<T: Clone> IndexMut<usize> for SharedList<T> {
    fn index_mut(&mut self, index: usize) -> &mut T {
        self.0.item_mut(index)
    }
}

impl<T: Clone> FromIterator<T> for SharedList<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut items = items.into_iter().fuse();
        let mut list = Self(Node::Leaf(items.by_ref().take(WIDTH).collect()));
        items.for_each(|item| list.push(item));
        list
    }
}

impl<'a, T> IntoIterator for &'a SharedList<T> {
    type Item = &'a T;
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Iter<'a, T> {
        self.iter()
    }
}

impl<'a, T: Clone> IntoIterator for &'a mut SharedList<T> {
    type Item = &'a mut T;
    type IntoIter = IterMut<'a, T>;

    fn into_iter(self) -> IterMut<'a, T> {
        self.iter_mut()
    }
}

impl<T> Child<T> {
    fn new(node: Node<T>) -> Self {
        Self { end: node.len(), node: Arc::new(node) }
    }
}

/// The child that has this index, or else the last one, and the index within it.
fn locate<T>(children: &[Child<T>], index: usize) -> (usize, usize) {
    let at = children.partition_point(|child| child.end <= index).min(children.len() - 1);
    (at, index - at.checked_sub(1).map_or(0, |before| children[before].end))
}

impl<T> Node<T> {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len(),
            Self::Branch(children) => children.last().map_or(0, |last| last.end),
        }
    }

    /// The items from this index to the end of its leaf.
    #[inline]
    fn run_from(&self, mut index: usize) -> &[T] {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(items) => return items.get(index..).unwrap_or_default(),
                Self::Branch(children) => {
                    let (at, within) = locate(children, index);
                    (node, index) = (&children[at].node, within);
                }
            }
        }
    }

    /// The number of items in the shared nodes at one end.
    fn shared(&self, other: &Self, from_end: bool) -> usize {
        let (Self::Branch(own), Self::Branch(others)) = (self, other) else { return 0 };
        let mut count = 0;
        for step in 0..own.len().min(others.len()) {
            let [one, another] = [own, others]
                .map(|all| &all[if from_end { all.len() - 1 - step } else { step }].node);
            if !Arc::ptr_eq(one, another) {
                return count + one.shared(another, from_end);
            }
            count += one.len();
        }
        count
    }
}

impl<T: Clone> Node<T> {
    fn item_mut(&mut self, index: usize) -> &mut T {
        match self {
            Self::Leaf(items) => &mut items[index],
            Self::Branch(children) => {
                let (at, within) = locate(children, index);
                Arc::make_mut(&mut children[at].node).item_mut(within)
            }
        }
    }

    /// Returns the second half of the node, if it had to be split.
    fn insert(&mut self, index: usize, item: T) -> Option<Self> {
        match self {
            Self::Leaf(items) => {
                items.insert(index, item);
                (items.len() > WIDTH).then(|| Self::Leaf(items.split_off(WIDTH / 2)))
            }
            Self::Branch(children) => {
                let (at, within) = locate(children, index);
                let split = Arc::make_mut(&mut children[at].node).insert(within, item);
                children[at..].iter_mut().for_each(|child| child.end += 1);
                let (right, end) = (split?, children[at].end);
                children[at].end -= right.len();
                children.insert(at + 1, Child { end, node: Arc::new(right) });
                (children.len() > WIDTH).then(|| {
                    let mut right = children.split_off(WIDTH / 2);
                    let start = children[WIDTH / 2 - 1].end;
                    right.iter_mut().for_each(|child| child.end -= start);
                    Self::Branch(right)
                })
            }
        }
    }

    fn remove(&mut self, index: usize) -> T {
        match self {
            Self::Leaf(items) => items.remove(index),
            Self::Branch(children) => {
                let (at, within) = locate(children, index);
                let item = Arc::make_mut(&mut children[at].node).remove(within);
                children[at..].iter_mut().for_each(|child| child.end -= 1);
                if children[at].node.len() == 0 {
                    children.remove(at);
                }
                item
            }
        }
    }

    fn collect_leaves<'a>(&'a mut self, leaves: &mut Vec<&'a mut [T]>) {
        match self {
            Self::Leaf(items) => leaves.push(items),
            Self::Branch(children) => {
                for child in children {
                    Arc::make_mut(&mut child.node).collect_leaves(leaves);
                }
            }
        }
    }
}

/// The iterator of [`SharedList::iter_mut`].
pub type IterMut<'a, T> = Flatten<std::vec::IntoIter<&'a mut [T]>>;

/// The iterator of [`SharedList::iter`].
pub struct Iter<'a, T> {
    root: &'a Node<T>,
    /// What is left of the current leaf.
    run: std::slice::Iter<'a, T>,
    /// The indexes after `run`.
    rest: Range<usize>,
}

impl<'a, T> Iterator for Iter<'a, T> {
    type Item = &'a T;

    #[inline]
    fn next(&mut self) -> Option<&'a T> {
        if self.run.len() == 0 && !self.rest.is_empty() {
            let run = self.root.run_from(self.rest.start);
            self.run = run[..run.len().min(self.rest.len())].iter();
            self.rest.start += self.run.len();
        }
        self.run.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.run.len() + self.rest.len();
        (left, Some(left))
    }
}

impl<T> DoubleEndedIterator for Iter<'_, T> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self.rest.next_back() {
            Some(index) => self.root.run_from(index).first(),
            None => self.run.next_back(),
        }
    }
}

impl<T> ExactSizeIterator for Iter<'_, T> {}

impl<T> Clone for Iter<'_, T> {
    fn clone(&self) -> Self {
        Self { root: self.root, run: self.run.clone(), rest: self.rest.clone() }
    }
}

impl<T: fmt::Debug> fmt::Debug for Iter<'_, T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self.clone()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_behaves_like_a_vec_and_its_copies_do_not_change() {
        let mut random = fastrand::Rng::with_seed(1);
        for size in [0, 3, WIDTH, 200, 5000] {
            let mut model: Vec<usize> = (0..size).collect();
            let mut list: SharedList<_> = model.iter().copied().collect();
            for step in 0..60 {
                let (copy, before) = (list.clone(), model.clone());
                let start = random.usize(..=model.len());
                let range = start..model.len().min(start + random.usize(..150));
                let items = step * 10_000..step * 10_000 + random.usize(..150);
                model.splice(range.clone(), items.clone());
                list.splice(range.clone(), items);
                if start < model.len() {
                    (list[start], model[start]) = (step, step);
                }
                assert!(list.iter().eq(&model) && copy.iter().eq(&before));
                assert!(list.range(start..model.len()).rev().eq(model[start..].iter().rev()));
                assert_eq!((list.len(), list.get(model.len())), (model.len(), None));
                let (head, tail) = list.shared_ends(&copy);
                assert_eq!(model[..head], before[..head]);
                assert_eq!(model[model.len() - tail..], before[before.len() - tail..]);
            }
            assert!(list.iter_mut().eq(&mut model));
            while let Some(last) = model.pop() {
                assert_eq!(list.remove(model.len()), last);
            }
            assert_eq!(list.first(), None);
        }
    }

    #[test]
    fn a_change_leaves_all_but_one_leaf_shared() {
        let list: SharedList<_> = (0..10_000).collect();
        for index in [0, 4321, 9999] {
            let mut other = list.clone();
            other.remove(index);
            let (head, tail) = list.shared_ends(&other);
            assert!(list.len() - head - tail <= WIDTH, "{index}");
            assert_eq!(other.partition_point(|item| *item <= index), index);
        }
    }
}
